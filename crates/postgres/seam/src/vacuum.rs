//! Row counts that tell autovacuum which tables need it, as the daemon hands them to a server that has no
//! statistics: one file per database in the data directory, which the first process to read it removes.
//!
//! Volumes store entries in the same encoding, so it cannot change.

use crate::{Instance, PathText};

/// Bytes of an encoded entry: three `u32` and three `u64`, little-endian, in the order of the fields.
pub const ENTRY_BYTES: usize = 36;

/// Begins the data of a `NOOP` record with which the server reports a table's changed rows. An entry follows.
#[doc(hidden)]
pub const REPORT_MARK: &[u8] = b"sixfold rows";

/// Rows changed in one table since it was last vacuumed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Deleted or replaced rows that only VACUUM can remove.
    pub dead: u64,
    /// Rows inserted, updated or deleted.
    pub changed: u64,
    /// Rows inserted.
    pub inserted: u64,
}

/// One table's counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// Tablespace oid.
    pub tablespace: u32,
    /// Database oid; zero for a shared catalog.
    pub database: u32,
    /// Relation file number.
    pub relation: u32,
    /// The counts.
    pub counts: Counts,
}

impl Entry {
    /// The entry's bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; ENTRY_BYTES] {
        let name = [self.tablespace, self.database, self.relation].map(u32::to_le_bytes);
        let Counts { dead, changed, inserted } = self.counts;
        let counts = [dead, changed, inserted].map(u64::to_le_bytes);
        let mut bytes = [0; ENTRY_BYTES];
        let fields = name.as_flattened().iter().chain(counts.as_flattened());
        bytes.iter_mut().zip(fields).for_each(|(place, byte)| *place = *byte);
        bytes
    }

    /// The entry that `bytes` begin with; `None` when they are too few.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Entry> {
        let short = |at: usize| Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
        let long = |at: usize| Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
        let counts = Counts { dead: long(12)?, changed: long(20)?, inserted: long(28)? };
        Some(Entry { tablespace: short(0)?, database: short(4)?, relation: short(8)?, counts })
    }
}

/// The file of one database. That of database zero has one entry for each database that has a file.
#[must_use]
pub fn path(instance: &Instance, database: u32) -> PathText {
    let mut path = instance.pgdata();
    path.push(b"/pg_stat_tmp/vacuum_counts.").push_number(database.into());
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_fixed() {
        let counts = Counts { dead: 4, changed: 5, inserted: 6 << 56 };
        let entry = Entry { tablespace: 1, database: 2, relation: 3, counts };
        let mut bytes = [0; ENTRY_BYTES];
        (bytes[0], bytes[4], bytes[8], bytes[12], bytes[20], bytes[35]) = (1, 2, 3, 4, 5, 6);
        assert_eq!(entry.encode(), bytes);
        assert_eq!(Entry::decode(&bytes), Some(entry));
        assert!((0..ENTRY_BYTES).all(|length| Entry::decode(&bytes[..length]).is_none()));
    }
}
