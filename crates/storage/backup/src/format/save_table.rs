//! The list of a series' saves, in the order in which they were taken in (rule B50).
//!
//! A position is restored from the entries whose `from` is at or below it: each group's last one, and the log after the
//! very last one's `replay`. Older entries are in *pages*. Now and then a page is a *summary*, with each group's last
//! entry, so that a look-up reads about as many entries as the volume has groups.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use registry::text;
use serde::{Deserialize, Serialize};
use types::{Lsn, NodeId};

use super::fields::FormatError;
use super::id::Id;
use super::log_table::Point;

/// One save.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveRef {
    /// Its group.
    pub group: u32,
    /// Its list of files.
    pub id: Id,
    /// The member whose files they are.
    #[serde(with = "text")]
    pub node: NodeId,
    /// They have the group's parts up to here.
    #[serde(with = "text")]
    pub flushed: Lsn,
    /// The highest `flushed` of this entry and all before it.
    #[serde(with = "text")]
    pub from: Lsn,
    /// With this entry and those before it, no group lacks a part up to here.
    pub replay: Point,
    /// Bytes of its files before compression.
    pub bytes: u64,
    /// Bytes of its files.
    pub stored: u64,
    /// Bytes of the files that only the group's previous save has.
    pub dropped: u64,
    /// Whether its files are encrypted.
    pub encrypted: bool,
}

/// An object that lists saves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavePage {
    /// The object.
    pub id: Id,
    /// The `from` of its first entry; of a summary, the highest.
    #[serde(with = "text")]
    pub from: Lsn,
    /// Whether it is a summary of the pages before it.
    pub is_summary: bool,
    /// The sum of its entries' `dropped`; zero in a summary.
    pub dropped: u64,
}

impl SavePage {
    /// Reads an object's content.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(content: Bytes) -> Result<Vec<SaveRef>, FormatError> {
        serde_json::from_slice(&content)
            .map_err(|_| FormatError::Malformed("it is not a list of saves"))
    }
}

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveTable {
    /// No object of the series has a lower name, and none of an earlier series this or a higher one.
    pub begun: Id,
    /// The groups below this number had pages before the series' log, so they need a save.
    pub base_groups: u32,
    /// Where the log begins that the series' first point needs.
    pub replay: Point,
    /// The older entries.
    pub pages: Vec<SavePage>,
    /// The newer ones.
    pub recent: Vec<SaveRef>,
    /// The last entry.
    pub last: Option<SaveRef>,
    /// Entries in the pages after the last summary.
    pub unsummarized: u64,
    /// The sum of `bytes` over each group's last entry.
    pub bytes: u64,
    /// The same of `stored`.
    pub stored: u64,
}

impl SaveTable {
    /// The places of the pages that a look-up of this position reads.
    #[must_use]
    pub fn pages_for(&self, position: Lsn) -> Range<usize> {
        let end = self.pages.partition_point(|page| page.from <= position);
        self.pages[..end].iter().rposition(|page| page.is_summary).unwrap_or(0)..end
    }

    /// Forgets the pages that are needed neither from position `first` on nor for one of `points`.
    pub fn keep(&mut self, first: Option<Lsn>, points: &[Lsn]) {
        let mut used: Vec<_> = points.iter().map(|point| self.pages_for(*point)).collect();
        used.extend(first.map(|first| self.pages_for(first).start..usize::MAX));
        let mut places = 0..;
        self.pages
            .retain(|_| places.next().is_some_and(|at| used.iter().any(|of| of.contains(&at))));
    }

    /// About how many bytes the files of its saves take.
    #[must_use]
    pub fn stored_bytes(&self, first: Lsn) -> u64 {
        let pages = self.pages.iter().filter(|page| page.from > first).map(|page| page.dropped);
        let recent = self.recent.iter().filter(|save| save.from > first).map(|save| save.dropped);
        pages.chain(recent).fold(self.stored, u64::saturating_add)
    }
}

/// What a position is restored from.
#[derive(Clone, Debug, Default)]
pub struct Saves {
    /// By group. A group that has none had no pages before the log.
    pub groups: BTreeMap<u32, SaveRef>,
}

impl Saves {
    /// Those of a position, given the entries of [`SaveTable::pages_for`] and the recent ones, in order.
    pub fn at(position: Lsn, entries: impl IntoIterator<Item = SaveRef>) -> Saves {
        let usable = entries.into_iter().filter(|save| save.from <= position);
        Saves { groups: usable.map(|save| (save.group, save)).collect() }
    }

    /// Where the log begins that they lack. It may be beyond the position, which then needs no log.
    #[must_use]
    pub fn replay(&self) -> Option<Point> {
        self.groups.values().map(|save| save.replay).max_by_key(|point| point.next_log)
    }
}
