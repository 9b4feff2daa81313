//! `pg_replslot/<name>/state`: a replication slot as PostgreSQL saves it, and the names of the
//! files in `pg_logical` that logical decoding needs besides the log.
//!
//! ```text
//!   0 magic 4 | checksum 4 (of all that follows) | version 4 | length 4
//!  16 name 64 | database 4 | persistency 4 | xmin 4 | catalog_xmin 4
//!  96 restart_lsn 8 | invalidated_at 8 | confirmed_flush 8 | two_phase_at 8 | two_phase 1 | plugin 64 | padding
//! ```
//!
//! Since PostgreSQL 16, `invalidated_at` holds the cause of the invalidation instead. Since 17, two flags follow `plugin`.

use bytes::Buf as _;
use types::Lsn;

use crate::effects::LogicalMapping;
use crate::version::Version;

const MAGIC: u32 = 0x0105_1ca1;
/// `RS_INVAL_WAL_REMOVED`.
const WAL_REMOVED: u32 = 1;

const CHECKSUM_AT: usize = 4;
const VERSION_AT: usize = 8;
const NAME_AT: usize = 16;
const DATABASE_AT: usize = 80;
const PERSISTENCY_AT: usize = 84;
const RESTART_AT: usize = 96;
const INVALIDATED_AT: usize = 104;
const CONFIRMED_AT: usize = 112;
const TWO_PHASE_AT: usize = 128;
const PLUGIN_AT: usize = 129;
const PLUGIN_END: usize = 193;
const FAILOVER_AT: usize = 194;

/// A file that is not a slot's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a replication slot of a supported PostgreSQL version: wrong {0}")]
pub struct SlotFileError(&'static str);

/// The content of a state file, checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotFile([u8; SlotFile::SIZE]);

impl SlotFile {
    /// Bytes of the file.
    pub const SIZE: usize = 200;

    /// Checks a file.
    ///
    /// # Errors
    /// When PostgreSQL 15 would not load it.
    pub fn decode(bytes: &[u8]) -> Result<SlotFile, SlotFileError> {
        let file = SlotFile::decode_any(bytes)?;
        match file.version() {
            Some(Version::V15) => Ok(file),
            _ => Err(SlotFileError("magic number or version")),
        }
    }

    /// As [`SlotFile::decode`], for any supported version.
    ///
    /// # Errors
    /// When none of them would load it.
    pub fn decode_any(bytes: &[u8]) -> Result<SlotFile, SlotFileError> {
        let file = SlotFile(bytes.try_into().map_err(|_| SlotFileError("length"))?);
        if file.word(0) != MAGIC || file.version().is_none() {
            return Err(SlotFileError("magic number or version"));
        }
        if file.word(CHECKSUM_AT) != file.checksum() {
            return Err(SlotFileError("checksum"));
        }
        match is_slot_name(file.name()) {
            true => Ok(file),
            false => Err(SlotFileError("name")),
        }
    }

    /// The file's bytes.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// The slot's name, which is safe to use as a directory's.
    #[must_use]
    pub fn name(&self) -> &str {
        let name = self.0[NAME_AT..DATABASE_AT].split(|byte| *byte == 0).next();
        name.and_then(|name| std::str::from_utf8(name).ok()).unwrap_or_default()
    }

    /// Whether it is a logical slot, not a physical one.
    #[must_use]
    pub fn is_logical(&self) -> bool {
        self.word(DATABASE_AT) != 0
    }

    /// The object id of a logical slot's database.
    #[must_use]
    pub fn database(&self) -> u32 {
        self.word(DATABASE_AT)
    }

    /// The name of a logical slot's output plugin.
    #[must_use]
    pub fn plugin(&self) -> &str {
        let name = self.0[PLUGIN_AT..PLUGIN_END].split(|byte| *byte == 0).next();
        name.and_then(|name| std::str::from_utf8(name).ok()).unwrap_or_default()
    }

    /// Whether it sends transactions when they are prepared.
    #[must_use]
    pub fn is_two_phase(&self) -> bool {
        self.0[TWO_PHASE_AT] != 0
    }

    /// Whether it has the option `failover` of PostgreSQL 17.
    #[must_use]
    pub fn is_for_failover(&self) -> bool {
        self.version() >= Some(Version::V17) && self.0[FAILOVER_AT] != 0
    }

    /// Makes it begin at this position, with nothing to send before it.
    pub fn move_to(&mut self, position: Lsn) {
        for at in [RESTART_AT, CONFIRMED_AT] {
            self.0[at..][..8].copy_from_slice(&position.0.to_le_bytes());
        }
        self.update_checksum();
    }

    /// Whether it outlives a restart. Temporary slots do not, nor does one that is still being created.
    #[must_use]
    pub fn is_persistent(&self) -> bool {
        self.word(PERSISTENCY_AT) == 0
    }

    /// Where its consumer needs the log from; `None` before it has reserved any, and once it is invalidated.
    #[must_use]
    pub fn restart(&self) -> Option<Lsn> {
        Some(self.position(RESTART_AT))
            .filter(|restart| *restart != Lsn::ZERO && !self.is_invalidated())
    }

    /// Up to where a logical slot's consumer has confirmed what it received.
    #[must_use]
    pub fn confirmed(&self) -> Lsn {
        self.position(CONFIRMED_AT)
    }

    /// Whether `pg_replication_slots` shows it as `lost`.
    #[must_use]
    pub fn is_invalidated(&self) -> bool {
        if self.stores_cause() {
            return self.word(INVALIDATED_AT) != 0;
        }
        self.position(RESTART_AT) == Lsn::ZERO && self.position(INVALIDATED_AT) != Lsn::ZERO
    }

    /// Marks it as `lost`, as PostgreSQL does when it removes log that a slot needs.
    pub fn invalidate(&mut self) {
        if self.restart().is_some() {
            if self.stores_cause() {
                self.0[INVALIDATED_AT..][..4].copy_from_slice(&WAL_REMOVED.to_le_bytes());
            } else {
                self.0.copy_within(RESTART_AT..INVALIDATED_AT, INVALIDATED_AT);
            }
            self.0[RESTART_AT..INVALIDATED_AT].fill(0);
            self.update_checksum();
        }
    }

    fn update_checksum(&mut self) {
        let checksum = self.checksum();
        self.0[CHECKSUM_AT..VERSION_AT].copy_from_slice(&checksum.to_le_bytes());
    }

    /// The oldest version that has the file's format.
    fn version(&self) -> Option<Version> {
        Version::find(|formats| formats.slot_version == self.word(VERSION_AT))
    }

    fn stores_cause(&self) -> bool {
        self.version().is_some_and(|version| version.formats().slot_stores_cause)
    }

    fn checksum(&self) -> u32 {
        crc32c::crc32c(&self.0[VERSION_AT..])
    }

    fn word(&self, at: usize) -> u32 {
        (&self.0[at..]).get_u32_le()
    }

    fn position(&self, at: usize) -> Lsn {
        Lsn((&self.0[at..]).get_u64_le())
    }
}

/// Whether PostgreSQL allows a slot this name. Directories of slots that are being created or dropped have none.
#[must_use]
pub fn is_slot_name(name: &str) -> bool {
    let allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
    (1..64).contains(&name.len()) && name.bytes().all(allowed)
}

/// Name of the file in `pg_logical/snapshots` with the decoder's snapshot at a position.
#[must_use]
pub fn snapshot_name(position: Lsn) -> String {
    format!("{:X}-{:X}.snap", position.0 >> 32, position.0 as u32)
}

/// The position that a snapshot file's name tells; `None` for any other name.
#[must_use]
pub fn snapshot_position(name: &str) -> Option<Lsn> {
    let (high, low) = name.strip_suffix(".snap")?.split_once('-')?;
    let half = |digits| u32::from_str_radix(digits, 16).ok().map(u64::from);
    Some(Lsn(half(high)? << 32 | half(low)?))
}

/// Name of the file in `pg_logical/mappings` that a piece of a rewrite mapping belongs to.
#[must_use]
pub fn mapping_name(piece: &LogicalMapping) -> String {
    let LogicalMapping { database, relation, start, mapped_xid, xid, .. } = piece;
    let (high, low) = (start.0 >> 32, start.0 as u32);
    format!("map-{database:x}-{relation:x}-{high:X}_{low:X}-{mapped_xid:x}-{xid:x}")
}
