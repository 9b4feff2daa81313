//! What a bucket's lifecycle rules do to the objects below a backup's prefix (rule B38). Pure.

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::refusal::one_line;
use crate::format::keys::{NAMES, OWNER, VOLUMES};

/// The answer to `GetBucketLifecycleConfiguration`.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Lifecycle {
    #[serde(default, rename = "Rule")]
    rules: Vec<Rule>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Rule {
    #[serde(default, rename = "ID")]
    id: String,
    status: String,
    /// From before there were filters.
    prefix: Option<String>,
    #[serde(default)]
    filter: Filter,
    #[serde(default)]
    expiration: Expiration,
    #[serde(default)]
    transition: Vec<Transition>,
    noncurrent_version_expiration: Option<IgnoredAny>,
}

/// Limits of size are left out: a backup has objects of all sizes.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Filter {
    prefix: Option<String>,
    tag: Option<Tag>,
    and: Conditions,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Conditions {
    prefix: Option<String>,
    tag: Vec<Tag>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Tag {
    key: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Expiration {
    days: Option<u64>,
    date: Option<String>,
    expired_object_delete_marker: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Transition {
    storage_class: String,
}

/// Whether objects of this storage class must be restored, which takes hours, before they can be read.
pub(super) fn is_archive(class: &str) -> bool {
    let class = class.to_ascii_uppercase();
    class == "GLACIER" || class.contains("ARCHIVE")
}

impl Rule {
    fn prefix(&self) -> &str {
        let prefixes = [&self.filter.and.prefix, &self.filter.prefix, &self.prefix];
        prefixes.into_iter().flatten().find(|prefix| !prefix.is_empty()).map_or("", String::as_str)
    }

    /// Backup objects have no tags.
    fn is_active(&self) -> bool {
        let mut tags = self.filter.tag.iter().chain(&self.filter.and.tag);
        self.status == "Enabled" && tags.all(|tag| tag.key.is_empty())
    }

    fn harm(&self) -> Option<String> {
        let archive = self.transition.iter().find(|to| is_archive(&to.storage_class));
        let what = match (self.expiration.days.filter(|days| *days > 0), &self.expiration.date) {
            (Some(days), _) => format!("deletes objects after {days} days"),
            (None, Some(date)) => format!("deletes objects from {} on", one_line(date)),
            (None, None) => format!("moves objects to {}", one_line(&archive?.storage_class)),
        };
        Some(format!("the bucket's lifecycle rule `{}` {what}", one_line(&self.id)))
    }
}

/// The key of something below a location's prefix.
fn below(prefix: &str, name: &str) -> String {
    if prefix.is_empty() { name.to_owned() } else { format!("{prefix}/{name}") }
}

impl Lifecycle {
    pub fn parse(xml: &[u8]) -> Result<Lifecycle, String> {
        quick_xml::de::from_reader(xml).map_err(|error| one_line(&error.to_string()))
    }

    fn active(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter().filter(|rule| rule.is_active())
    }

    /// What each rule does that takes away some of the current objects of a backup at this prefix.
    pub fn harms(&self, prefix: &str) -> Vec<String> {
        let keys =
            [OWNER, &format!("{NAMES}/"), &format!("{VOLUMES}/")].map(|name| below(prefix, name));
        let touches = |rule: &&Rule| {
            keys.iter().any(|key| key.starts_with(rule.prefix()) || rule.prefix().starts_with(key))
        };
        self.active().filter(touches).filter_map(Rule::harm).collect()
    }

    /// Whether both the old versions and the delete markers of all its volumes are removed.
    pub fn cleans_up_versions(&self, prefix: &str) -> bool {
        let volumes = below(prefix, &format!("{VOLUMES}/"));
        let covering = || self.active().filter(|rule| volumes.starts_with(rule.prefix()));
        covering().any(|rule| rule.noncurrent_version_expiration.is_some())
            && covering().any(|rule| rule.expiration.expired_object_delete_marker)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const EXPIRES: &str = "<Expiration><Days>30</Days></Expiration>";

    fn rule(content: &str) -> Lifecycle {
        let xml = format!(
            "<LifecycleConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
             <Rule><ID>off</ID><Status>Disabled</Status>{EXPIRES}</Rule>\
             <Rule><ID>a &amp; b</ID><Status>Enabled</Status>{content}</Rule></LifecycleConfiguration>"
        );
        Lifecycle::parse(xml.as_bytes()).expect(content)
    }

    #[test]
    fn a_rule_counts_if_its_filter_can_match_a_backup_object() {
        let tag = "<Tag><Key>k</Key><Value>v</Value></Tag>";
        let size = "<ObjectSizeGreaterThan>9</ObjectSizeGreaterThan>";
        for (filter, prefix, matches) in [
            ("", "prod", true),
            ("<Filter/>", "prod", true),
            ("<Filter><Prefix/></Filter>", "", true),
            ("<Prefix>pro</Prefix>", "prod", true),
            ("<Prefix>prod-2/</Prefix>", "prod", false),
            ("<Filter><Prefix>prod/</Prefix></Filter>", "prod-2", false),
            ("<Filter><Prefix>prod/volumes/7/log</Prefix></Filter>", "prod", true),
            ("<Filter><Prefix>logs/</Prefix></Filter>", "", false),
            (&format!("<Filter><And>{size}<Prefix>prod/</Prefix></And></Filter>"), "prod", true),
            (&format!("<Filter><And>{size}<Prefix>test/</Prefix></And></Filter>"), "prod", false),
            (&format!("<Filter>{tag}</Filter>"), "prod", false),
            (&format!("<Filter><And>{tag}{size}{tag}</And></Filter>"), "prod", false),
        ] {
            let harms = rule(&format!("{filter}{EXPIRES}")).harms(prefix);
            assert_eq!(harms.len(), usize::from(matches), "{filter} at {prefix}");
        }
    }

    #[test]
    fn expiry_and_archive_classes_are_harmful_and_other_actions_are_not() {
        let to = |class| {
            format!("<Transition><Days>1</Days><StorageClass>{class}</StorageClass></Transition>")
        };
        let harm = |content: &str| rule(content).harms("prod").concat();
        assert_eq!(
            harm(EXPIRES),
            "the bucket's lifecycle rule `a & b` deletes objects after 30 days"
        );
        assert!(
            harm("<Expiration><Date>2030-01-01</Date></Expiration>").ends_with("2030-01-01 on")
        );
        assert!(harm(&(to("STANDARD_IA") + &to("DEEP_ARCHIVE"))).ends_with("to DEEP_ARCHIVE"));
        assert!(harm(&to("GLACIER")).ends_with("to GLACIER"));
        assert_eq!(harm(&to("GLACIER_IR")), "");

        let versions = "<NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>";
        let markers =
            "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
        let both = format!("<Prefix>prod/</Prefix>{versions}{markers}");
        assert_eq!(harm(&both), "");
        assert!(rule(&both).cleans_up_versions("prod") && !rule(&both).cleans_up_versions("test"));
        assert!(!rule(versions).cleans_up_versions("prod"));
    }

    #[test]
    fn rules_of_another_dialect_are_not_taken_for_harmless() {
        let xml = b"<LifecycleConfiguration><Rule><Action><Delete/></Action></Rule></LifecycleConfiguration>";
        Lifecycle::parse(xml).expect_err("no status");
    }

    proptest! {
        #![proptest_config(crate::bucket::seeded())]

        #[test]
        fn every_prefix_of_an_objects_key_is_harmful(prefix in "[a-c&<é ]{1,6}", length in 0..20usize) {
            let filter: String = format!("{prefix}/volumes/7/log").chars().take(length).collect();
            let filter = quick_xml::escape::escape(filter);
            let harms = rule(&format!("<Filter><Prefix>{filter}</Prefix></Filter>{EXPIRES}")).harms(&prefix);
            prop_assert_eq!(harms.len(), 1);
        }

        #[test]
        fn an_answer_that_is_cut_off_is_not_taken_for_harmless(cut in any::<prop::sample::Index>()) {
            let xml = format!("<LifecycleConfiguration><Rule><Status>Enabled</Status>{EXPIRES}</Rule></LifecycleConfiguration>");
            prop_assert!(Lifecycle::parse(&xml.as_bytes()[..cut.index(xml.len())]).is_err());
        }
    }
}
