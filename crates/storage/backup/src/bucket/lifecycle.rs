//! What a bucket's lifecycle rules do to the objects below a backup's prefix (rule B38). Pure.
//!
//! It reads Amazon's format with MinIO's additions, and Google Cloud Storage's.

use quick_xml::de::from_reader;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::refusal::one_line;
use crate::format::keys::{NAMES, OWNER, VOLUMES};

/// The answer to `GetBucketLifecycleConfiguration`.
#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    rules: Vec<Effect>,
}

/// What one rule does to objects like a backup's, in any format.
#[derive(Debug)]
struct Effect {
    /// It applies to the keys that begin with one of these.
    prefixes: Vec<String>,
    /// To current objects.
    harm: Option<String>,
    removes_old_versions: bool,
    removes_delete_markers: bool,
}

#[derive(Debug, Deserialize)]
struct Document<R> {
    #[serde(default = "Vec::new", rename = "Rule")]
    rules: Vec<R>,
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
    /// MinIO's: removes all versions of an object that was deleted.
    del_marker_expiration: Option<IgnoredAny>,
    /// MinIO's.
    #[serde(default)]
    all_versions_expiration: AllVersions,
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

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct AllVersions {
    days: Option<u64>,
}

/// All of Google's storage classes can be read at once, so only deletion matters.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GoogleRule {
    action: GoogleAction,
    #[serde(default)]
    condition: GoogleCondition,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GoogleAction {
    delete: Option<IgnoredAny>,
}

/// All must hold. Those that are left out, such as storage classes and suffixes, are assumed to.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct GoogleCondition {
    age: Option<u64>,
    is_live: Option<bool>,
    number_of_newer_versions: Option<u64>,
    days_since_noncurrent_time: Option<u64>,
    noncurrent_time_before: Option<IgnoredAny>,
    days_since_custom_time: Option<u64>,
    custom_time_before: Option<IgnoredAny>,
    matches_prefix: Vec<GooglePrefixes>,
}

/// One prefix as its text, or a list of them.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct GooglePrefixes {
    #[serde(rename = "$text")]
    text: Option<String>,
    #[serde(rename = "Prefix")]
    list: Vec<String>,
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
        let days = [self.expiration.days, self.all_versions_expiration.days];
        let what = match (days.into_iter().flatten().find(|days| *days > 0), &self.expiration.date)
        {
            (Some(days), _) => format!("deletes objects after {days} days"),
            (None, Some(date)) => format!("deletes objects from {} on", one_line(date)),
            (None, None) => format!("moves objects to {}", one_line(&archive?.storage_class)),
        };
        Some(format!("the bucket's lifecycle rule `{}` {what}", one_line(&self.id)))
    }

    fn effect(self) -> Option<Effect> {
        let removes_deleted = self.del_marker_expiration.is_some();
        self.is_active().then(|| Effect {
            prefixes: vec![self.prefix().to_owned()],
            harm: self.harm(),
            removes_old_versions: removes_deleted || self.noncurrent_version_expiration.is_some(),
            removes_delete_markers: removes_deleted || self.expiration.expired_object_delete_marker,
        })
    }
}

impl GoogleRule {
    /// These rules have no names, so `number` is its place in the list.
    fn effect(self, number: usize) -> Option<Effect> {
        let GoogleRule { action, condition } = self;
        // Backup objects have no custom time.
        let needs_custom_time =
            condition.custom_time_before.is_some() || condition.days_since_custom_time.is_some();
        if action.delete.is_none() || needs_custom_time {
            return None;
        }
        let spares_current = condition.is_live == Some(false)
            || condition.number_of_newer_versions.is_some_and(|count| count > 0)
            || condition.days_since_noncurrent_time.is_some()
            || condition.noncurrent_time_before.is_some();
        let when = condition.age.map(|days| format!(" after {days} days")).unwrap_or_default();
        let listed = condition.matches_prefix.into_iter();
        let mut prefixes: Vec<String> =
            listed.flat_map(|given| given.list.into_iter().chain(given.text)).collect();
        if prefixes.is_empty() {
            prefixes.push(String::new());
        }
        // There are no delete markers. The last version of a deleted object has no newer one.
        let cleans_up = condition.is_live != Some(true)
            && condition.number_of_newer_versions.is_none_or(|count| count == 0);
        Some(Effect {
            prefixes,
            harm: (!spares_current)
                .then(|| format!("the bucket's lifecycle rule {number} deletes objects{when}")),
            removes_old_versions: cleans_up,
            removes_delete_markers: cleans_up,
        })
    }
}

/// The key of something below a location's prefix.
fn below(prefix: &str, name: &str) -> String {
    if prefix.is_empty() { name.to_owned() } else { format!("{prefix}/{name}") }
}

impl Lifecycle {
    pub fn parse(xml: &[u8], has_archive_classes: bool) -> Result<Lifecycle, String> {
        let rules = match from_reader::<_, Document<Rule>>(xml) {
            Ok(mut amazon) => {
                if !has_archive_classes {
                    amazon.rules.iter_mut().for_each(|rule| rule.transition.clear());
                }
                amazon.rules.into_iter().filter_map(Rule::effect).collect()
            }
            Err(error) => {
                let google: Document<GoogleRule> =
                    from_reader(xml).map_err(|_| one_line(&error.to_string()))?;
                let numbered = google.rules.into_iter().zip(1..);
                numbered.filter_map(|(rule, number)| rule.effect(number)).collect()
            }
        };
        Ok(Lifecycle { rules })
    }

    /// What each rule does that takes away some of the current objects of a backup at this prefix.
    pub fn harms(&self, prefix: &str) -> Vec<String> {
        let keys =
            [OWNER, &format!("{NAMES}/"), &format!("{VOLUMES}/")].map(|name| below(prefix, name));
        let touches = |start: &String| {
            keys.iter().any(|key| key.starts_with(start.as_str()) || start.starts_with(key))
        };
        let rules = self.rules.iter().filter(|rule| rule.prefixes.iter().any(touches));
        rules.filter_map(|rule| rule.harm.clone()).collect()
    }

    /// Whether both the old versions and the delete markers of all its volumes are removed.
    pub fn cleans_up_versions(&self, prefix: &str) -> bool {
        let volumes = below(prefix, &format!("{VOLUMES}/"));
        let covers = |start: &String| volumes.starts_with(start.as_str());
        let covering = || self.rules.iter().filter(|rule| rule.prefixes.iter().any(covers));
        covering().any(|rule| rule.removes_old_versions)
            && covering().any(|rule| rule.removes_delete_markers)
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
        Lifecycle::parse(xml.as_bytes(), true).expect(content)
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
    fn minios_own_actions_are_read() {
        let all = "<AllVersionsExpiration><Days>9</Days></AllVersionsExpiration>";
        assert!(rule(all).harms("prod").concat().ends_with("after 9 days"));
        let deleted = rule("<DelMarkerExpiration><Days>9</Days></DelMarkerExpiration>");
        assert!(deleted.harms("prod").is_empty() && deleted.cleans_up_versions("prod"));
    }

    #[test]
    fn googles_rules_are_harmful_if_they_can_delete_a_live_object() {
        let google = |condition: &str| {
            let xml = format!(
                "<LifecycleConfiguration><Rule><Action><SetStorageClass>ARCHIVE</SetStorageClass></Action>\
                 <Condition><Age>1</Age></Condition></Rule>\
                 <Rule><Action><Delete/></Action><Condition>{condition}</Condition></Rule></LifecycleConfiguration>"
            );
            Lifecycle::parse(xml.as_bytes(), true).expect(condition)
        };
        assert_eq!(
            google("<Age>30</Age>").harms("prod"),
            ["the bucket's lifecycle rule 2 deletes objects after 30 days"]
        );
        for (condition, is_harmful) in [
            ("<CreatedBefore>2030-01-01</CreatedBefore><IsLive>true</IsLive>", true),
            ("<MatchesStorageClass>STANDARD</MatchesStorageClass>", true),
            ("<MatchesPrefix>logs/</MatchesPrefix><MatchesPrefix>pro</MatchesPrefix>", true),
            ("<MatchesPrefix><Prefix>logs/</Prefix><Prefix>prod/</Prefix></MatchesPrefix>", true),
            ("<MatchesPrefix>\n <Prefix>logs/</Prefix>\n</MatchesPrefix>", false),
            ("<MatchesPrefix>logs/</MatchesPrefix>", false),
            ("<NumberOfNewerVersions>0</NumberOfNewerVersions>", true),
            ("<NumberOfNewerVersions>2</NumberOfNewerVersions>", false),
            ("<Age>30</Age><IsLive>false</IsLive>", false),
            ("<DaysSinceCustomTime>1</DaysSinceCustomTime>", false),
        ] {
            assert_eq!(
                google(condition).harms("prod").len(),
                usize::from(is_harmful),
                "{condition}"
            );
        }
        let old = google("<DaysSinceNoncurrentTime>7</DaysSinceNoncurrentTime>");
        assert!(old.harms("prod").is_empty() && old.cleans_up_versions("prod"));
    }

    #[test]
    fn rules_of_another_dialect_are_not_taken_for_harmless() {
        let xml = b"<LifecycleConfiguration><Rule><Remove/></Rule></LifecycleConfiguration>";
        Lifecycle::parse(xml, true).expect_err("neither a status nor an action");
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
            prop_assert!(Lifecycle::parse(&xml.as_bytes()[..cut.index(xml.len())], true).is_err());
        }
    }
}
