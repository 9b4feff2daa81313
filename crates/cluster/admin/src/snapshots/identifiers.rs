//! Lets a restore take the RDS API's identifier of a snapshot, such as `orders.nightly` (rule O4).

use backup::bucket::Store;
use backup::{Location, Target};
use registry::{Client, NameSuffix};
use types::VolumeId;

use super::choice;
use super::list::holders;
use crate::records::snapshots;

/// The volume that commands take when the user names none.
const DEFAULT_VOLUME: &str = "main";

/// Replaces an identifier by its snapshot's volume and key. Any other target stays as it is, and so does the name of
/// one of `volume`'s own snapshots. The identifier may be of another volume only if `volume` is the default.
pub fn resolve_identifier(
    control: &Client,
    from: &Location,
    volume: &str,
    target: Target,
) -> anyhow::Result<(String, Target)> {
    let unchanged = Ok((volume.to_owned(), target.clone()));
    let Target::Snapshot(given) = target else { return unchanged };
    let Some((owner, name)) = given.split_once('.') else { return unchanged };
    let bucket = Store::open(from)?;
    let (own, failure) = holders(Some(control), &bucket, volume, None)?;
    let mut snapshots =
        own.iter().flat_map(|holder| holder.snapshots.iter().chain(&holder.deleted));
    // An index that cannot be read may have a snapshot of this name.
    if failure.is_some()
        || snapshots.any(|snapshot| snapshot.name == given || snapshot.key == given)
    {
        return unchanged;
    }
    let recorded = recorded(control, &given)?;
    let owner =
        recorded.as_ref().map_or_else(|| owner.to_ascii_lowercase(), |(id, _)| id.to_string());
    let candidates = if volume == DEFAULT_VOLUME {
        holders(Some(control), &bucket, &owner, None)?.0
    } else {
        let mut own = own;
        own.retain(|holder| {
            holder.volume.to_string() == owner || NameSuffix::split(&holder.name).0 == owner
        });
        own
    };
    match choice::identified(&candidates, name, recorded.as_ref())? {
        Some(found) => Ok((found.volume.to_string(), Target::Snapshot(found.key.clone()))),
        None => unchanged,
    }
}

/// The volume and the key in the API's record of this identifier.
fn recorded(control: &Client, identifier: &str) -> anyhow::Result<Option<(VolumeId, String)>> {
    let mut records = snapshots::all(control)?.into_iter().map(|record| record.value);
    let record = records.find(|record| record.name.eq_ignore_ascii_case(identifier));
    Ok(record.map(|record| (record.volume, record.backup_name)))
}
