//! A group's manifest in format 2: the chunks and delta runs that give its pages at any position of one era (rule B16).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use registry::text;
use serde::{Deserialize, Serialize};
use types::{Lsn, PageKey};

use super::delta::Bounds;
use super::fields::{FormatError, check};
use super::id::{Id, hex_key};

/// One version of a key range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkRef {
    /// Its object; `None` for a group that was empty.
    pub id: Option<Id>,
    /// Its first key.
    #[serde(with = "hex_key")]
    pub from: PageKey,
    /// The first key past it.
    #[serde(with = "hex_key")]
    pub to: PageKey,
    /// Its pages contain every record that ends at or below this, and no other.
    #[serde(with = "text")]
    pub read_point: Lsn,
    /// Bytes of its pages.
    pub bytes: u64,
    /// Bytes of its object.
    pub stored: u64,
    /// Bytes of later changes to its keys, while it was their newest version.
    pub above: u64,
    /// Whether its object is encrypted.
    pub encrypted: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Bounds")]
struct BoundsAsText {
    #[serde(with = "hex_key")]
    first: PageKey,
    #[serde(with = "hex_key")]
    last: PageKey,
    #[serde(with = "text")]
    low: Lsn,
    #[serde(with = "text")]
    high: Lsn,
}

/// Where a delta file's table is: the file, the table's offset, and the file's length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileAddress(pub Id, pub u64, pub u64);

/// A delta file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRef {
    /// Its object.
    pub address: FileAddress,
    /// What it has.
    #[serde(with = "BoundsAsText")]
    pub bounds: Bounds,
    /// Bytes of its entries.
    pub bytes: u64,
    /// Whether it has large changes of evenly spaced pages, and nothing else.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dense: bool,
}

/// Files whose entries, one file after the other, are sorted by key. In a fresh run, that holds for the dense files and
/// for the others apart; a manifest has them in two runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// How many merges its entries have been through.
    pub tier: u32,
    /// Its files.
    pub files: Vec<FileRef>,
}

impl Run {
    /// Bytes of its objects.
    #[must_use]
    pub fn stored(&self) -> u64 {
        self.files.iter().map(|file| file.address.2).fold(0, u64::saturating_add)
    }
}

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// A chunk supersedes the earlier ones within its range.
    pub chunks: Vec<ChunkRef>,
    /// Together they have every change above these chunks once.
    pub runs: Vec<Run>,
}

/// Disjoint key ranges in order, each with the place of its chunk in the manifest.
pub type Visible = Vec<(Range<PageKey>, usize)>;

impl Manifest {
    /// The manifest of a group that was added after the base was taken.
    #[must_use]
    pub fn of_empty_group() -> Manifest {
        let chunk = ChunkRef {
            id: None,
            from: PageKey::MIN,
            to: PageKey::MAX,
            read_point: Lsn::ZERO,
            bytes: 0,
            stored: 0,
            above: 0,
            encrypted: true,
        };
        Manifest { chunks: vec![chunk], runs: Vec::new() }
    }

    /// For each key, the last chunk that was read at or below `position`.
    #[must_use]
    pub fn visible(&self, position: Lsn) -> Visible {
        // Each key at which the chunk changes.
        let mut edges = BTreeMap::from([(PageKey::MIN, None)]);
        let chunks = self.chunks.iter().enumerate();
        for (at, chunk) in chunks.filter(|(_, chunk)| chunk.read_point <= position) {
            let beyond = edges.range(..=chunk.to).next_back().and_then(|(_, chunk)| *chunk);
            while let Some((&hidden, _)) = edges.range(chunk.from..chunk.to).next() {
                edges.remove(&hidden);
            }
            edges.extend([(chunk.from, Some(at)), (chunk.to, beyond)]);
        }
        let ranges = edges.iter().zip(edges.keys().skip(1));
        ranges.filter_map(|((from, chunk), to)| Some((*from..*to, (*chunk)?))).collect()
    }

    /// The ranges that changes within these bounds concern.
    #[must_use]
    pub fn touched<'a>(visible: &'a Visible, bounds: &Bounds) -> &'a [(Range<PageKey>, usize)] {
        let rest = &visible[visible.partition_point(|(keys, _)| keys.end <= bounds.first)..];
        &rest[..rest.partition_point(|(keys, _)| keys.start <= bounds.last)]
    }

    /// Whether changes within these bounds, up to `position`, may be missing from the visible chunks.
    #[must_use]
    pub fn lacks(&self, visible: &Visible, bounds: &Bounds, position: Lsn) -> bool {
        let mut touched = Manifest::touched(visible, bounds).iter();
        touched.any(|(keys, at)| bounds.touches(keys, self.chunks[*at].read_point, position))
    }

    /// Bytes of the objects that it names.
    #[must_use]
    pub fn stored(&self) -> u64 {
        let chunks = self.chunks.iter().map(|chunk| chunk.stored);
        chunks.chain(self.runs.iter().map(Run::stored)).fold(0, u64::saturating_add)
    }

    /// Reads an object's content.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(content: Bytes) -> Result<Manifest, FormatError> {
        let manifest: Manifest = serde_json::from_slice(&content)
            .map_err(|_| FormatError::Malformed("it is not a manifest"))?;
        check(manifest.chunks.iter().all(|chunk| chunk.from < chunk.to), "a key range is empty")?;
        Ok(manifest)
    }
}
