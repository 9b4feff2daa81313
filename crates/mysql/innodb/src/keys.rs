//! The names of a MariaDB volume's pages.
//!
//! ```text
//! byte   0      1..9     9..13     13..20
//!        kind   owner    number    zero        big-endian
//! ```
//!
//! Every kind is in [`KINDS`], which no other engine uses: a node knows a page's engine by its key (rule I4).

use std::ops::{Range, RangeInclusive};

use types::PageKey;

use crate::log::PageId;

/// First bytes of this engine's keys.
pub const KINDS: RangeInclusive<u8> = 0x60..=0x6f;
/// Bytes of a file in one [`Key::Chunk`].
pub const CHUNK_BYTES: usize = 16_384;

const MANIFEST: u8 = 0x60;
const SPACE: u8 = 0x61;
const EXTENT: u8 = 0x62;
const FILE: u8 = 0x63;
const CHUNK: u8 = 0x64;
const ACTIVITY: u8 = 0x65;
const COUNTERS: u8 = 0x66;
const PAGE: u8 = 0x68;

/// A decoded key. All but [`Key::Page`] are stored in group 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    /// Exists once the volume holds a whole database.
    Manifest,
    /// The path of a tablespace.
    Space(u32),
    /// The group (32 bits, little-endian) that stores this extent of this tablespace.
    Extent(u32, u32),
    /// The path of a file that is not InnoDB's; a directory's ends with a slash.
    File(u64),
    /// This piece of such a file. The file ends where its last chunk does, and missing bytes are zeros.
    Chunk(u64, u32),
    /// An InnoDB page; empty when it is free.
    Page(PageId),
}

fn raw(kind: u8, owner: u64, number: u32) -> PageKey {
    let mut key = [0; PageKey::SIZE];
    key[0] = kind;
    key[1..9].copy_from_slice(&owner.to_be_bytes());
    key[9..13].copy_from_slice(&number.to_be_bytes());
    PageKey(key)
}

impl Key {
    /// The key in a volume.
    #[must_use]
    pub fn encode(self) -> PageKey {
        match self {
            Key::Manifest => raw(MANIFEST, 0, 0),
            Key::Space(space) => raw(SPACE, space.into(), 0),
            Key::Extent(space, extent) => raw(EXTENT, space.into(), extent),
            Key::File(file) => raw(FILE, file, 0),
            Key::Chunk(file, chunk) => raw(CHUNK, file, chunk),
            Key::Page(id) => raw(PAGE, id.space.into(), id.page),
        }
    }

    /// `None` for a key that [`Key::encode`] does not produce.
    #[must_use]
    pub fn decode(key: &PageKey) -> Option<Key> {
        let owner = u64::from_be_bytes(*key.0[1..].first_chunk()?);
        let number = u32::from_be_bytes(*key.0[9..].first_chunk()?);
        let space = owner as u32;
        let decoded = match key.0[0] {
            MANIFEST => Key::Manifest,
            SPACE => Key::Space(space),
            EXTENT => Key::Extent(space, number),
            FILE => Key::File(owner),
            CHUNK => Key::Chunk(owner, number),
            PAGE => Key::Page(PageId { space, page: number }),
            _ => return None,
        };
        (decoded.encode() == *key).then_some(decoded)
    }

    /// This key, and the later ones of the same kind and the same tablespace or file.
    #[must_use]
    pub fn onwards(self) -> Range<PageKey> {
        let start = self.encode();
        let mut end = start;
        end.0[9..].fill(0xff);
        start..end
    }
}

/// Every key of this engine.
#[must_use]
pub fn everything() -> Range<PageKey> {
    raw(*KINDS.start(), 0, 0)..raw(KINDS.end() + 1, 0, 0)
}

/// The manifest, the paths and the extents.
#[must_use]
pub fn catalog() -> Range<PageKey> {
    raw(MANIFEST, 0, 0)..raw(CHUNK, 0, 0)
}

/// The page in which a writer tells its replicas of running statements. It is only ever replaced whole, and earlier
/// releases ignore it.
#[must_use]
pub fn activity() -> PageKey {
    raw(ACTIVITY, 0, 0)
}

/// The chunks of all files.
#[must_use]
pub fn chunks() -> Range<PageKey> {
    raw(CHUNK, 0, 0)..raw(CHUNK + 1, 0, 0)
}

/// The key of a MySQL table's counters, as mini-transactions (rule I8).
#[doc(hidden)]
#[must_use]
pub fn counters(table: u64) -> PageKey {
    raw(COUNTERS, table, 0)
}

/// Those of all tables.
#[doc(hidden)]
#[must_use]
pub fn all_counters() -> Range<PageKey> {
    raw(COUNTERS, 0, 0)..raw(COUNTERS + 1, 0, 0)
}
