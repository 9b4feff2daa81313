//! What a volume's backup can restore. In format 1 this is the stored index, which also names the objects; readers of
//! format 2 get the same view of theirs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use registry::{EngineVersion, text};
use serde::{Deserialize, Serialize};
use types::{Lsn, VolumeId};

use super::fields::{FormatError, check};
use super::keys::{Folder, Name};
use crate::time::Time;

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// The volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// Its name.
    pub name: String,
    /// Its engine.
    pub engine: EngineVersion,
    /// Its group size.
    pub group_bytes: u64,
    /// Its size limit.
    pub limit_bytes: Option<u64>,
    /// When its backup began.
    pub created: Time,
    /// `created` plus the time that archivers have run since: a clock that does not jump (rule B12).
    pub steady: Time,
    /// The generation that wrote this index.
    pub generation: u64,
    /// Number of the next log object. The numbers go on across generations.
    pub next_log: u64,
    /// The generation that wrote the log objects from each number on.
    pub log_generations: BTreeMap<u64, u64>,
    /// The images within retention, oldest first.
    pub images: Vec<Image>,
    /// Each snapshot is a copy of the image that was newest when it was taken, and ends where that did then.
    pub snapshots: BTreeMap<String, Image>,
}

/// An image, and the log that follows its start without a gap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// The generation that wrote its chunks.
    pub generation: u64,
    /// Numbers of its chunks. The number after them is its table of contents.
    pub chunks: Range<u64>,
    /// Numbers of its log objects.
    pub log: Range<u64>,
    /// Its chunks cover the groups below this number; the others were empty at its start.
    pub groups: u32,
    /// Start of the last record before its log.
    #[serde(with = "text")]
    pub start_record: Lsn,
    /// End of that record. No chunk is older.
    #[serde(with = "text")]
    pub start: Lsn,
    /// The newest chunk's read point: the first position that it restores.
    #[serde(with = "text")]
    pub consistent: Lsn,
    /// Start of the last record of its log.
    #[serde(with = "text")]
    pub end_record: Lsn,
    /// End of that record: the last position that it restores.
    #[serde(with = "text")]
    pub end: Lsn,
    /// The engine's watermark at `start`.
    pub watermark: u64,
    /// The first moment that it restores.
    pub from: Time,
    /// The last moment that it restores; may be before `from` while it is new.
    pub through: Time,
    /// The latest commit time in its log.
    pub committed: Time,
    /// Whether its log is still being extended.
    pub open: bool,
    /// For how many milliseconds archivers have run since then. Unlike a clock, this cannot jump (rule B12).
    pub closed_ms: u64,
    /// Bytes of its pages.
    pub page_bytes: u64,
    /// Bytes of its log before compression.
    pub log_bytes: u64,
    /// Bytes of its chunks and log objects as stored.
    pub stored_bytes: u64,
}

/// Positions and moments that are restorable without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    /// The first and the last position.
    pub positions: (Lsn, Lsn),
    /// The first and the last moment, if there are any.
    pub times: Option<(Time, Time)>,
}

impl Image {
    /// Whether `time` can be restored from it.
    #[must_use]
    pub fn covers(&self, time: Time) -> bool {
        (self.from..=self.through).contains(&time)
    }

    /// The number of the series that it stands for, if it is from the view of an index of format 2.
    pub(crate) fn series(&self) -> Option<u64> {
        self.chunks.is_empty().then_some(self.chunks.start)
    }

    /// Whether one of its chunks, or its table of contents, has this name.
    pub(crate) fn has_chunk(&self, name: Name) -> bool {
        name.generation == self.generation
            && (self.chunks.start..=self.chunks.end).contains(&name.number)
    }
}

impl Index {
    /// Its content.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("an index is plain values")
    }

    /// Reads an object's content.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(content: Bytes) -> Result<Index, FormatError> {
        let index: Index = serde_json::from_slice(&content)
            .map_err(|_| FormatError::Malformed("it is not an index"))?;
        index.check().map(|()| index)
    }

    pub(super) fn check(&self) -> Result<(), FormatError> {
        for image in self.referenced() {
            let Image { start_record, start, consistent, end, .. } = *image;
            let ordered = start_record < start && start <= consistent && consistent <= end;
            check(ordered && image.log.end <= self.next_log, "an image's positions disagree")?;
        }
        Ok(())
    }

    fn referenced(&self) -> impl Iterator<Item = &Image> {
        self.images.iter().chain(self.snapshots.values())
    }

    /// The name of a log object.
    #[must_use]
    pub fn log_name(&self, number: u64) -> Name {
        let writer = self.log_generations.range(..=number).next_back();
        Name { folder: Folder::Log, generation: writer.map_or(0, |(_, of)| *of), number }
    }

    /// Whether an image or a snapshot needs this chunk or log object.
    #[must_use]
    pub fn needs(&self, name: Name) -> bool {
        self.referenced().any(|image| match name.folder {
            Folder::Chunks => image.has_chunk(name),
            Folder::Log => image.log.contains(&name.number) && self.log_name(name.number) == name,
            _ => false,
        })
    }

    /// What is restorable, oldest first. Between two intervals is a gap.
    #[must_use]
    pub fn intervals(&self) -> Vec<Interval> {
        let mut intervals: Vec<Interval> = Vec::new();
        for image in &self.images {
            let times = (image.from <= image.through).then_some((image.from, image.through));
            let joins = |last: &&mut Interval| {
                let in_time = last.times.zip(times).is_none_or(|(old, new)| new.0 <= old.1);
                image.consistent <= last.positions.1 && in_time
            };
            match intervals.last_mut().filter(joins) {
                Some(last) => {
                    last.positions.1 = last.positions.1.max(image.end);
                    let both = last.times.zip(times).map(|(old, new)| (old.0, old.1.max(new.1)));
                    last.times = both.or(last.times).or(times);
                }
                None => {
                    intervals.push(Interval { positions: (image.consistent, image.end), times })
                }
            }
        }
        intervals
    }

    /// The last moment that is restorable.
    #[must_use]
    pub fn latest_time(&self) -> Option<Time> {
        self.intervals().iter().rev().find_map(|interval| Some(interval.times?.1))
    }

    /// About how many bytes its images and snapshots take in the bucket.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        let mut each = BTreeMap::new();
        for image in self.referenced() {
            let bytes: &mut u64 = each.entry((image.generation, image.chunks.start)).or_default();
            *bytes = image.stored_bytes.max(*bytes);
        }
        each.into_values().fold(0, u64::saturating_add)
    }

    /// Drops the images that restore nothing within `retention`; never the newest (rule B8). The archiver has run
    /// for `elapsed` since the last call.
    pub fn expire(&mut self, now: Time, elapsed: Duration, retention: Duration) {
        for image in self.images.iter_mut().filter(|image| !image.open) {
            image.closed_ms = image.closed_ms.saturating_add(elapsed.as_millis() as u64);
        }
        let newest = self.images.pop();
        self.images.retain(|image| {
            now.since(image.through).min(Duration::from_millis(image.closed_ms)) <= retention
        });
        self.images.extend(newest);
        let first = self.referenced().map(|image| image.log.start).min().unwrap_or(0);
        if let Some((&writer, _)) = self.log_generations.range(..=first).next_back() {
            self.log_generations = self.log_generations.split_off(&writer);
        }
    }
}
