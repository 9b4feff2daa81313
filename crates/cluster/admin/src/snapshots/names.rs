//! A snapshot has the name that its user gave, and a key in the backup (rule O4).
//!
//! The command line uses the name as the key. The API adds a random suffix, because it does not wait for the archiver
//! to drop a deleted snapshot, which a new one of the same key would bring back.

use std::collections::BTreeMap;

use registry::Client;

use crate::records::snapshots;

/// Begins the suffix, which ends with hexadecimal digits.
const MARK: &str = "._";
const DIGITS: usize = 6;
/// So much of a name fits into a key.
const NAME_CHARS_MAX: usize = 55;
/// 0.2.0 added a dot and so many digits. So might a user, as in `release.20260301`.
const OLD_DIGITS: usize = 8;

/// A key from which the name can be read again, and that no other snapshot has had if `random` is.
#[must_use]
pub fn unique_key(name: &str, random: u32) -> String {
    format!("{name:.NAME_CHARS_MAX$}{MARK}{:0DIGITS$x}", random >> (32 - 4 * DIGITS))
}

fn strip<'a>(key: &'a str, mark: &str, digits: usize) -> Option<&'a str> {
    let (start, suffix) = key.rsplit_once(mark)?;
    let is_suffix = suffix.len() == digits && suffix.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_suffix && !start.is_empty()).then_some(start)
}

/// What is left of the name in a key that may be from 0.2.0's API, or may have had no space for all of it.
fn partial_name(key: &str) -> Option<&str> {
    let cut = strip(key, MARK, DIGITS).filter(|name| name.len() == NAME_CHARS_MAX);
    cut.or_else(|| strip(key, ".", OLD_DIGITS))
}

/// The identifiers in the API's records, by key.
#[derive(Default)]
pub(super) struct Names(BTreeMap<String, String>);

impl Names {
    /// Reads the records if one of the keys needs them. Without an answer, such a key stands for itself.
    pub fn read<'a>(control: Option<&Client>, mut keys: impl Iterator<Item = &'a String>) -> Names {
        let control = control.filter(|_| keys.any(|key| partial_name(key).is_some()));
        let records = control.and_then(|control| snapshots::all(control).ok());
        let pairs = records
            .into_iter()
            .flatten()
            .map(|record| (record.value.backup_name, record.value.name));
        Names(pairs.collect())
    }

    pub fn of<'a>(&'a self, key: &'a str) -> &'a str {
        // The record of a snapshot that the API has only found may have another identifier.
        let is_given = |name: &&String| {
            partial_name(key).is_some_and(|start| name.starts_with(start)) && !name.contains('.')
        };
        let recorded = self.0.get(key).filter(is_given).map(String::as_str);
        recorded.or_else(|| strip(key, MARK, DIGITS)).unwrap_or(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recorded(key: &str, name: &str) -> Names {
        Names(BTreeMap::from([(key.to_owned(), name.to_owned())]))
    }

    #[test]
    fn a_new_key_gives_its_name_without_a_record() {
        assert_eq!(unique_key("s1", 0x00ab_cdef), "s1._00abcd");
        assert_eq!(Names::default().of("s1._00abcd"), "s1");
    }

    #[test]
    fn a_name_that_does_not_fit_comes_from_the_record() {
        let name = "n".repeat(63);
        let key = unique_key(&name, u32::MAX);
        assert_eq!(backup::catalog::snapshot_name(&key).as_ref(), Ok(&key));
        assert_eq!(recorded(&key, &name).of(&key), name);
    }

    #[test]
    fn a_suffix_from_0_2_0_is_dropped_only_if_the_api_has_added_it() {
        assert_eq!(recorded("s1.1a2b3c4d", "s1").of("s1.1a2b3c4d"), "s1");
        let dated = "release.20260301";
        for names in
            [Names::default(), recorded(dated, dated), recorded(dated, "main.release.20260301")]
        {
            assert_eq!(names.of(dated), dated);
        }
    }
}
