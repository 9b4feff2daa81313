//! The supported major versions of PostgreSQL, and the formats that differ between them.
//!
//! Each version is one module that lists what it changed. The rest of the crate looks the values up here.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use crate::layout::op;
use crate::layout::record as header;

mod v15;
mod v16;
pub mod v17;
mod v18;

/// A major version of PostgreSQL. Versions are ordered by their numbers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
#[non_exhaustive]
pub enum Version {
    /// PostgreSQL 15.
    #[default]
    V15,
    /// PostgreSQL 17.
    V17,
    /// PostgreSQL 18.
    V18,
    /// PostgreSQL 16.
    // Last, so that the others keep their released discriminants.
    V16,
}

impl Ord for Version {
    #[inline]
    fn cmp(&self, other: &Version) -> Ordering {
        self.major().cmp(&other.major())
    }
}

impl PartialOrd for Version {
    #[inline]
    fn partial_cmp(&self, other: &Version) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A name or number that is not a supported version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("PostgreSQL {0} is not supported; the supported versions are 15, 16, 17 and 18")]
pub struct UnsupportedVersion(String);

/// The values that differ between versions.
pub(crate) struct Formats {
    pub major: u32,
    /// `XLOG_PAGE_MAGIC`.
    pub page_magic: u16,
    /// `CATALOG_VERSION_NO`.
    pub catalog_version: u32,
    /// `PG_CONTROL_VERSION`.
    pub control_version: u32,
    /// Offset of `default_char_signedness` in `pg_control`.
    pub control_char_signedness_at: Option<usize>,
    /// Offset of `mock_authentication_nonce` in `pg_control`.
    pub control_nonce_at: usize,
    /// Offset of the checksum in `pg_control`.
    pub control_crc_at: usize,
    /// Offset of `wal_level` in `CheckPoint`.
    pub checkpoint_wal_level_at: Option<usize>,
    /// Size of `pg_filenode.map`.
    pub relation_map_size: usize,
    /// Size of an SLRU page number in a record.
    pub slru_page_number_size: usize,
    /// Size of `xl_xact_stats_item`.
    pub dropped_statistics_size: usize,
    /// Files in `pg_twophase` are named after the 64-bit transaction ID.
    pub two_phase_names_have_epoch: bool,
    /// `SLOT_VERSION`.
    pub slot_version: u32,
    /// A slot stores why it was invalidated, instead of where.
    pub slot_stores_cause: bool,
    /// Record types added or redefined since PostgreSQL 15: resource manager, type and name.
    pub changed_kinds: &'static [(u8, u8, &'static str)],
}

impl Version {
    /// All supported versions, oldest first.
    pub const ALL: &[Version] = &[Version::V15, Version::V16, Version::V17, Version::V18];

    pub(crate) const fn formats(self) -> &'static Formats {
        match self {
            Version::V15 => &v15::FORMATS,
            Version::V16 => &v16::FORMATS,
            Version::V17 => &v17::FORMATS,
            Version::V18 => &v18::FORMATS,
        }
    }

    pub(crate) fn find(matches: impl Fn(&Formats) -> bool) -> Option<Version> {
        Version::ALL.iter().copied().find(|version| matches(version.formats()))
    }

    /// The version's number, as in `PG_VERSION`.
    #[must_use]
    pub const fn major(self) -> u32 {
        self.formats().major
    }

    /// The version with this number, if it is supported.
    #[must_use]
    pub fn from_major(major: u32) -> Option<Version> {
        Version::find(|formats| formats.major == major)
    }

    /// The magic number in the header of every WAL page.
    #[must_use]
    pub const fn page_magic(self) -> u16 {
        self.formats().page_magic
    }

    /// The version whose WAL pages have this magic number.
    #[must_use]
    pub fn from_page_magic(magic: u16) -> Option<Version> {
        Version::find(|formats| formats.page_magic == magic)
    }

    /// The version of the system catalogs.
    #[must_use]
    pub const fn catalog_version(self) -> u32 {
        self.formats().catalog_version
    }

    /// Size of a `pg_filenode.map` file.
    #[must_use]
    pub const fn relation_map_size(self) -> usize {
        self.formats().relation_map_size
    }

    /// Size of an SLRU page number in a record. The number itself always fits into 32 bits.
    #[must_use]
    pub const fn slru_page_number_size(self) -> usize {
        self.formats().slru_page_number_size
    }

    /// The directory that this version uses inside a tablespace, for example `PG_15_202209061`.
    #[must_use]
    pub fn tablespace_directory(self) -> String {
        format!("PG_{self}_{}", self.catalog_version())
    }

    /// Name of a prepared transaction's file in `pg_twophase`. `next_xid` is the next 64-bit transaction ID.
    #[must_use]
    pub fn two_phase_name(self, xid: u32, next_xid: u64) -> String {
        if !self.formats().two_phase_names_have_epoch {
            return format!("{xid:08X}");
        }
        let epoch = (next_xid >> 32).saturating_sub(u64::from(xid > next_xid as u32));
        format!("{epoch:08X}{xid:08X}")
    }

    /// The transaction that a file in `pg_twophase` belongs to; `None` for any other name.
    #[must_use]
    pub fn parse_two_phase_name(self, name: &str) -> Option<u32> {
        let digits = if self.formats().two_phase_names_have_epoch { 16 } else { 8 };
        let is_hex = name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F'));
        let low = name.get(digits - 8..).filter(|_| is_hex && name.len() == digits)?;
        u32::from_str_radix(low, 16).ok()
    }

    /// Every record type of this version, as resource manager and type.
    pub fn kinds(self) -> impl Iterator<Item = (u8, u8)> {
        let changed = self.formats().changed_kinds.iter().map(|(rmid, kind, _)| (*rmid, *kind));
        op::kinds().chain(changed.filter(|(rmid, kind)| op::identify(*rmid, *kind).is_none()))
    }

    /// As [`op::kind_name`], for this version.
    #[must_use]
    pub fn kind_name(self, rmid: u8, kind: u8) -> &'static str {
        self.changed_kind(rmid, kind).unwrap_or_else(|| op::kind_name(rmid, kind))
    }

    /// As [`op::identify`], for this version.
    #[must_use]
    #[inline]
    pub fn identify(self, rmid: u8, info: u8) -> Option<u8> {
        let kind = info & 0xf0;
        op::identify(rmid, info).or_else(|| self.changed_kind(rmid, kind).map(|_| kind))
    }

    fn changed_kind(self, rmid: u8, kind: u8) -> Option<&'static str> {
        let mut changed = self.formats().changed_kinds.iter();
        changed.find(|entry| (entry.0, entry.1) == (rmid, kind)).map(|entry| entry.2)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.major().fmt(f)
    }
}

impl FromStr for Version {
    type Err = UnsupportedVersion;

    fn from_str(text: &str) -> Result<Version, UnsupportedVersion> {
        let version = text.parse().ok().and_then(Version::from_major);
        version.ok_or_else(|| UnsupportedVersion(text.to_owned()))
    }
}

/// What the meaning of a record depends on besides its bytes. The default is PostgreSQL 15 without checksums.
///
/// A decoded record carries its dialect as a *tag* in the two padding bytes of its header, which PostgreSQL leaves
/// zero. The default dialect's tag is zero too.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Dialect {
    /// The major version.
    pub version: Version,
    /// The cluster has data checksums.
    pub checksums: bool,
}

/// The tag of the default dialect.
pub(crate) const NO_TAG: [u8; 2] = [0; 2];

impl Dialect {
    /// The dialect of the record with these bytes; `None` if its tag is unknown.
    #[must_use]
    #[inline]
    pub fn of(record: &[u8]) -> Option<Dialect> {
        let [major, flags] = tag_of(record);
        let version = match major {
            0 => Version::V15,
            major => Version::from_major(major.into()).filter(|found| *found != Version::V15)?,
        };
        (flags <= 1).then_some(Dialect { version, checksums: flags == 1 })
    }

    pub(crate) fn tag(self) -> [u8; 2] {
        let major = if self.version == Version::V15 { 0 } else { self.version.major() as u8 };
        [major, u8::from(self.checksums)]
    }

    /// Tags a record with this dialect. The default dialect restores the bytes that PostgreSQL wrote.
    pub fn stamp(self, record: &mut [u8]) {
        if let Some(tag) = record.get_mut(header::TAG..header::CRC) {
            tag.copy_from_slice(&self.tag());
        }
    }
}

#[inline]
pub(crate) fn tag_of(record: &[u8]) -> [u8; 2] {
    match record.first_chunk::<{ header::CRC }>() {
        Some([.., major, flags]) => [*major, *flags],
        None => NO_TAG,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_parsed_as_they_are_printed() {
        for version in Version::ALL {
            assert_eq!(version.to_string().parse(), Ok(*version));
            assert_eq!(Version::from_page_magic(version.page_magic()), Some(*version));
        }
        assert!(Version::ALL.is_sorted());
        let error = "14".parse::<Version>().expect_err("not supported").to_string();
        assert!(Version::ALL.iter().all(|version| error.contains(&version.to_string())));
        assert_eq!(Version::V18.tablespace_directory(), "PG_18_202506291");
    }

    #[test]
    fn every_dialect_has_exactly_one_tag() {
        let mut record = [0; header::SIZE];
        assert_eq!(Dialect::of(&record), Some(Dialect::default()));
        let mut known = 0;
        for tag in 0..=u16::MAX {
            record[header::TAG..header::CRC].copy_from_slice(&tag.to_le_bytes());
            if let Some(dialect) = Dialect::of(&record) {
                assert_eq!(dialect.tag(), tag.to_le_bytes());
                known += 1;
            }
        }
        assert_eq!(known, 2 * Version::ALL.len());
    }

    #[test]
    fn two_phase_names_include_the_epoch_since_17() {
        let next = 3 << 32 | 1000;
        assert_eq!(Version::V15.two_phase_name(0x2e0, next), "000002E0");
        assert_eq!(Version::V17.two_phase_name(0x2e0, next), "00000003000002E0");
        assert_eq!(Version::V18.two_phase_name(u32::MAX, next), "00000002FFFFFFFF");
        for version in Version::ALL {
            assert_eq!(version.parse_two_phase_name(&version.two_phase_name(9, next)), Some(9));
            assert_eq!(version.parse_two_phase_name("0000000é2E0"), None);
        }
        assert_eq!(Version::V18.parse_two_phase_name("000002E0"), None);
    }

    #[test]
    fn a_new_record_type_is_unknown_to_older_versions() {
        assert_eq!(Version::V15.identify(op::rm::XLOG, v17::CHECKPOINT_REDO), None);
        assert_eq!(Version::V18.identify(op::rm::XLOG, 0xe2), Some(v17::CHECKPOINT_REDO));
        assert_eq!(Version::V18.kinds().count(), op::kinds().count() + 1);
    }
}
