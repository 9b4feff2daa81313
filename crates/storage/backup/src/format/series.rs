//! A series: one base, and everything that follows it without a gap. Its pages are in saves, or in format 2 in the
//! chunks and runs of its groups.

use registry::text;
use serde::{Deserialize, Serialize};
use types::{Lsn, PageKey};

use super::id::{Id, hex_key};
use super::log_table::Point;
use super::manifest::Run;
use super::periods::Steps;
use super::save_table::SaveTable;
use crate::time::Time;

/// The positions of one group that one manifest serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Era {
    /// Its first position.
    #[serde(with = "text")]
    pub from: Lsn,
    /// The first position past it; the greatest one while it is the last era.
    #[serde(with = "text")]
    pub to: Lsn,
    /// Its manifest.
    pub manifest: Id,
    /// Bytes of the objects that it names and the next era does not.
    pub stored: u64,
}

impl Era {
    /// Whether it serves this position.
    #[must_use]
    pub fn has(&self, position: Lsn) -> bool {
        (self.from..self.to).contains(&position)
    }
}

/// The sizes of a group, before compression. Only `base` is used here; release 0.3.0 plans its compactions by them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Bytes of the newest chunks.
    pub base: u64,
    /// Bytes of the changes above them.
    pub above: u64,
    /// Bytes in the last era that only earlier positions need.
    pub dead: u64,
    /// The highest read point.
    #[serde(with = "text")]
    pub newest: Lsn,
    /// Whether a chunk has so many changes above it that it is to be rewritten.
    pub has_stale_chunks: bool,
    /// Whether one of the newest chunks is not encrypted.
    pub has_plain_chunks: bool,
}

/// The first key that the base of a group does not have yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unread(#[serde(with = "hex_key")] pub PageKey);

/// One protection group within a series.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Oldest first. None yet if the group is new.
    pub eras: Vec<Era>,
    /// Runs of the last era that its manifest does not name yet, oldest first.
    pub fresh: Vec<Run>,
    /// Where its base goes on, while that is unfinished.
    pub unread: Option<Unread>,
    /// The state of its last era.
    pub summary: Summary,
}

/// A point that was the last one at some time. Retention moves the first point from one of these to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Milestone {
    /// The point.
    pub point: Point,
    /// No commit before the point is later.
    pub time: Time,
    /// The index's `steady` clock then.
    pub steady: Time,
    /// In format 3, where the log begins that the point needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<Point>,
}

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Series {
    /// Unique within the backup.
    pub number: u64,
    /// In format 2, the highest read point of its base.
    #[serde(with = "text")]
    pub consistent: Lsn,
    /// The first point that it restores. `None` while its base is unfinished, and when only snapshots keep it.
    pub first: Option<Point>,
    /// The log up to here is in saves, or in delta runs.
    pub cut: Point,
    /// The end of its log.
    pub last: Point,
    /// The first moment of its current period, which is all of it unless the clock was stepped.
    pub from: Time,
    /// The last one; may be before `from` while the period is new.
    pub through: Time,
    /// The latest commit time in that period.
    pub committed: Time,
    /// Its earlier periods.
    #[serde(default, skip_serializing_if = "Steps::is_empty")]
    pub clock: Steps,
    /// When its log ended, on the index's `steady` clock; `None` while it is extended.
    pub closed: Option<Time>,
    /// Later candidates for `first`.
    pub milestones: Vec<Milestone>,
    /// In format 2, its groups, from zero on.
    pub groups: Vec<Group>,
    /// In format 3, its saves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saves: Option<SaveTable>,
}

impl Series {
    /// Whether its log is still being extended.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.closed.is_none()
    }

    /// Whether its current period restores some moment.
    #[must_use]
    pub fn has_moments(&self) -> bool {
        self.first.is_some() && self.from <= self.through
    }

    /// Whether it keeps more than the points of snapshots: its base is unfinished, or it restores some positions.
    #[must_use]
    pub fn is_retained(&self) -> bool {
        self.first.is_some() || self.is_open()
    }

    /// Where the log begins that its own positions need; it ends at `last`.
    #[must_use]
    pub fn log_start(&self) -> Point {
        match &self.saves {
            Some(saves) if self.is_retained() => saves.replay,
            Some(_) => self.last,
            None => {
                self.first.filter(|first| first.next_log < self.cut.next_log).unwrap_or(self.cut)
            }
        }
    }

    /// In format 3, where the log begins that its last point needs.
    #[must_use]
    pub fn replay(&self) -> Option<Point> {
        self.saves.as_ref().map(|_| self.cut)
    }

    /// Bytes of its newest pages, before compression.
    #[must_use]
    pub fn page_bytes(&self) -> u64 {
        let saved = self.saves.as_ref().map_or(0, |saves| saves.bytes);
        self.groups.iter().map(|group| group.summary.base).fold(saved, u64::saturating_add)
    }

    /// Whether it keeps every position of an era, and not only those of snapshots.
    #[must_use]
    pub fn retains(&self, era: &Era) -> bool {
        self.first.map_or(self.is_open(), |first| first.end < era.to)
    }
}
