//! What about a bucket endangers the backups in it, or costs money for nothing (rules B38 and B39).
//!
//! The lifecycle rules show it beforehand, if the credentials may read them. The headers of ordinary answers show most of
//! it with any credentials, so [`Hazards::find`] reads each volume's oldest pages first.

use types::VolumeId;

use super::lifecycle::Lifecycle;
use super::location::Location;
use super::store::Store;

const LEAVE_ALONE: &str = "a backup needs its oldest objects for as long as it exists, and deletes the others itself. \
    Exclude this prefix from the rule, then check an existing backup with `sixfold backup verify`";

/// See the module's description.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Hazards {
    /// Why nothing at the location can be called restorable.
    pub dangers: Vec<String>,
    /// The same for single volumes.
    pub lost: Vec<(VolumeId, String)>,
    /// What else should be changed.
    pub warnings: Vec<String>,
}

impl Hazards {
    /// Adds what a bucket's rules and its answers so far show. A directory has neither.
    pub(crate) fn add_bucket(&mut self, store: &Store) -> anyhow::Result<()> {
        let Location::S3 { bucket, prefix } = store.location() else { return Ok(()) };
        let mut danger = |what: &str, remedy: &str| {
            self.dangers.push(format!("{store} cannot keep a backup: {what}; {remedy}"));
        };
        if bucket.ends_with("--x-s3") {
            danger("a directory bucket does not list in order", "use a general purpose bucket");
            return Ok(());
        }
        let (rules, signs) = (store.lifecycle()?, store.signs());
        let mut harms = rules.as_ref().map(|rules| rules.harms(prefix)).unwrap_or_default();
        if harms.is_empty() {
            let expires = |when| format!("a lifecycle rule deletes its objects ({when})");
            harms.extend(signs.expiration.map(expires));
        }
        harms.iter().for_each(|harm| danger(harm, LEAVE_ALONE));
        if signs.is_archived {
            danger(
                "some of its objects are in an archive storage class",
                "restore them there, copy them back to a class that can be read at once, and exclude this prefix from archiving",
            );
        }

        if let Err(why) = &rules {
            self.warnings.push(format!(
                "cannot read the lifecycle rules of bucket {bucket} ({why}), so one that archives the backup would be \
                 noticed too late; allow s3:GetLifecycleConfiguration"
            ));
        }
        let is_cleaned = |rules: &Lifecycle| rules.cleans_up_versions(prefix);
        if signs.is_versioned && !rules.as_ref().is_ok_and(is_cleaned) {
            self.warnings.push(format!(
                "bucket {bucket} keeps versions, so what the backup deletes goes on costing money and slows listings; \
                 it needs a lifecycle rule with NoncurrentVersionExpiration and ExpiredObjectDeleteMarker"
            ));
        }
        self.warnings.extend(store.settings().expiry_warning());
        Ok(())
    }
}
