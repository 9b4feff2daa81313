//! The minor releases that Sixfold has been checked with, and how those of different major versions compare in age.
//!
//! - D200: this is the only table of them. `docs/internals/postgres-versions.md` says what checking one takes.

use pgwal::Version;

use crate::server::programs::Release;

struct Minors {
    version: Version,
    /// Oldest first.
    checked: &'static [u32],
    /// The one of 2026-11-12. All major versions get their minor releases on the same days.
    reference: u32,
    /// Numbers before that one which were never released.
    skipped: &'static [u32],
}

const MINORS: [Minors; 4] = [
    Minors { version: Version::V15, checked: &[18, 20], reference: 20, skipped: &[] },
    Minors { version: Version::V16, checked: &[14], reference: 16, skipped: &[] },
    Minors { version: Version::V17, checked: &[10, 12], reference: 12, skipped: &[] },
    Minors { version: Version::V18, checked: &[6], reference: 7, skipped: &[5] },
];

fn of(version: Version) -> Option<&'static Minors> {
    MINORS.iter().find(|minors| minors.version == version)
}

/// Such as `15.18`.
#[must_use]
pub fn name(release: Release) -> String {
    format!("{}.{}", release.version, release.minor)
}

/// Every checked release, oldest first.
pub fn checked() -> impl Iterator<Item = Release> {
    let releases = |minors: &'static Minors| {
        minors.checked.iter().map(|minor| Release { version: minors.version, minor: *minor })
    };
    MINORS.iter().flat_map(releases)
}

/// Whether it is newer than every checked release of its major version.
#[must_use]
pub fn is_unchecked(release: Release) -> bool {
    checked()
        .filter(|known| known.version == release.version)
        .all(|known| known.minor < release.minor)
}

/// The number of release days from 2026-11-12 to its own; negative for an earlier release.
fn day(release: Release) -> Option<i64> {
    let minors = of(release.version)?;
    let skipped = minors.skipped.iter().filter(|minor| **minor > release.minor).count();
    Some(i64::from(release.minor) - i64::from(minors.reference) + i64::try_from(skipped).ok()?)
}

/// The first release of `new`'s major version that is not older than `old`, if `new` is older.
#[must_use]
pub fn needed_after(old: Release, new: Release) -> Option<Release> {
    let (wanted, skipped) = (day(old)?, of(new.version)?.skipped);
    let later = (new.minor..=u32::MAX).filter(|minor| !skipped.contains(minor));
    let mut later = later.map(|minor| Release { minor, ..new });
    later.find(|release| day(*release) >= Some(wanted)).filter(|needed| *needed != new)
}

/// The first release of this major version that knows the column option `pg_attver`.
#[must_use]
pub fn first_with_attribute_versions(version: Version) -> Release {
    Release { version, minor: of(version).map_or(0, |minors| minors.reference) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(text: &str) -> Release {
        let (major, minor) = text.split_once('.').expect("a dot");
        Release { version: major.parse().expect("major"), minor: minor.parse().expect("minor") }
    }

    #[test]
    fn every_version_has_a_checked_release_and_later_ones_are_unchecked() {
        for version in Version::ALL {
            let newest = checked().filter(|known| known.version == *version).last().expect("one");
            assert!(!is_unchecked(newest) && !is_unchecked(Release { minor: 0, ..newest }));
            assert!(is_unchecked(Release { minor: newest.minor + 1, ..newest }));
        }
    }

    #[test]
    fn releases_of_one_day_are_equally_old() {
        for (old, new, needed) in [
            ("15.20", "18.6", Some("18.7")),
            ("15.20", "17.10", Some("17.12")),
            ("15.19", "18.4", Some("18.6")),
            ("17.14", "18.7", Some("18.9")),
            ("15.19", "18.6", None),
            ("15.18", "18.4", None),
            ("15.18", "17.12", None),
        ] {
            assert_eq!(
                needed_after(release(old), release(new)),
                needed.map(release),
                "{old} {new}"
            );
        }
    }
}
