//! The names of the objects of formats 2 and 3.

use std::fmt;

use serde::{Deserialize, Serialize};
use types::VolumeId;

use super::keys::{Folder, Name, VOLUMES};

/// The folders of a volume. Unlike [`Folder`], it includes those that later formats added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// One empty object per start of an archiver.
    Claims,
    /// Indexes.
    Index,
    /// Log objects.
    Log,
    /// Chunks.
    Chunks,
    /// The files of delta runs.
    Deltas,
    /// One folder for each group, with its saves.
    Pages,
    /// Pages of the tables of log objects and saves, and the groups' manifests of format 2.
    Manifests,
    /// When each pin was last renewed.
    Leases,
    /// The objects that each pin keeps.
    Pinned,
    /// One empty object per snapshot that has been taken.
    Taken,
}

impl Kind {
    /// Its path.
    #[must_use]
    pub fn of(self, volume: VolumeId) -> String {
        let name = match self {
            Kind::Claims => "claims",
            Kind::Index => "index",
            Kind::Log => "log",
            Kind::Chunks => "chunks",
            Kind::Deltas => "deltas",
            Kind::Pages => "pages",
            Kind::Manifests => "manifests",
            Kind::Leases => "leases",
            Kind::Pinned => "pinned",
            Kind::Taken => "taken",
        };
        format!("{VOLUMES}/{volume}/{name}")
    }

    /// The key of one of its objects.
    #[must_use]
    pub fn key(self, volume: VolumeId, id: Id) -> String {
        format!("{}/{id}", self.of(volume))
    }
}

/// An object within its folder. Later generations sort after earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct Id {
    /// The generation that wrote it.
    pub generation: u64,
    /// Its number.
    pub number: u64,
}

impl Id {
    /// Reads a folder's entry, without what follows its first dot; `None` if no archiver wrote it.
    #[must_use]
    pub fn parse(entry: &str) -> Option<Id> {
        Name::parse(Folder::Log, entry.split('.').next()?).map(Id::from)
    }

    pub(crate) fn name(self, folder: Folder) -> Name {
        Name { folder, generation: self.generation, number: self.number }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:012x}", self.generation, self.number)
    }
}

impl From<Name> for Id {
    fn from(name: Name) -> Id {
        Id { generation: name.generation, number: name.number }
    }
}

impl From<(u64, u64)> for Id {
    fn from((generation, number): (u64, u64)) -> Id {
        Id { generation, number }
    }
}

impl From<Id> for (u64, u64) {
    fn from(id: Id) -> (u64, u64) {
        (id.generation, id.number)
    }
}

/// Serde adapter: a page key as 40 hexadecimal digits.
pub(crate) mod hex_key {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};
    use types::PageKey;

    pub fn serialize<S: Serializer>(key: &PageKey, serializer: S) -> Result<S::Ok, S::Error> {
        let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value & 15)]);
        let text: String = key.0.iter().flat_map(|byte| [digit(byte >> 4), digit(*byte)]).collect();
        serializer.serialize_str(&text)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PageKey, D::Error> {
        let text = String::deserialize(deserializer)?;
        let digits: Option<Vec<u32>> = text.chars().map(|digit| digit.to_digit(16)).collect();
        let digits = digits.filter(|digits| digits.len() == 2 * PageKey::SIZE);
        let digits = digits.ok_or_else(|| D::Error::custom("invalid page key"))?;
        Ok(PageKey(std::array::from_fn(|at| (digits[2 * at] << 4 | digits[2 * at + 1]) as u8)))
    }
}
