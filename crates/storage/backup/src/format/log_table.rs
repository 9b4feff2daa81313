//! The list of a backup's log objects. An object's name describes it, so readers find the newest ones by listing,
//! without an index and without the data key (rule B18).

use std::ops::Range;

use bytes::Bytes;
use registry::text;
use serde::{Deserialize, Serialize};
use types::{Lsn, Span};

use super::fields::FormatError;
use super::id::Id;
use crate::time::Time;

/// A position between two log objects, with what a restore to it must know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// Start of the last record before it.
    #[serde(with = "text")]
    pub record: Lsn,
    /// End of that record.
    #[serde(with = "text")]
    pub end: Lsn,
    /// The engine's watermark, which covers that record.
    pub watermark: u64,
    /// The volume had no more groups than this.
    pub groups: u32,
    /// Number of the log object after it.
    pub next_log: u64,
}

impl Point {
    /// The last record before it.
    #[must_use]
    pub fn span(&self) -> Span {
        Span { start: self.record, end: self.end }
    }
}

/// A log object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct LogRef {
    /// The generation that wrote it.
    pub generation: u64,
    /// Where it ends.
    pub point: Point,
    /// The last moment that the log up to there restores, or [`LogRef::ACROSS_STEP`].
    pub through: Time,
    /// The latest commit time in it; zero if it has no commit. Across a step, the first moment after the object.
    pub committed: Time,
    /// Bytes of its content.
    pub bytes: u64,
    /// The same after compression.
    pub stored: u64,
}

impl LogRef {
    /// Marks an object whose commit times may be from before and after a step of the clock.
    pub const ACROSS_STEP: Time = Time(-1);

    /// Whether it has that mark.
    #[must_use]
    pub fn is_across_step(&self) -> bool {
        self.through == LogRef::ACROSS_STEP
    }

    /// Its number.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.point.next_log.wrapping_sub(1)
    }

    /// Its name within the folder.
    #[must_use]
    pub fn entry(&self) -> String {
        let LogRef { generation, point, through, committed, bytes, stored } = *self;
        let (id, record, end) = (Id { generation, number: self.number() }, point.record, point.end);
        format!(
            "{id}.{:x}.{:x}.{:x}.{:x}.{:x}.{:x}.{bytes:x}.{stored:x}",
            record.0, end.0, point.watermark, point.groups, through.0, committed.0
        )
    }

    /// Reverses [`LogRef::entry`].
    #[must_use]
    pub fn parse(entry: &str) -> Option<LogRef> {
        let id = Id::parse(entry)?;
        let fields = entry.split('.').skip(1).map(|field| u64::from_str_radix(field, 16).ok());
        let [record, end, watermark, groups, through, committed, bytes, stored] =
            fields.collect::<Option<Vec<u64>>>()?.try_into().ok()?;
        let (record, end, groups) = (Lsn(record), Lsn(end), u32::try_from(groups).ok()?);
        let log = LogRef {
            generation: id.generation,
            point: Point { record, end, watermark, groups, next_log: id.number.checked_add(1)? },
            through: Time(through.cast_signed()),
            committed: Time(committed.cast_signed()),
            bytes,
            stored,
        };
        (record < end && log.entry() == entry).then_some(log)
    }
}

impl From<LogRef> for String {
    fn from(log: LogRef) -> String {
        log.entry()
    }
}

impl TryFrom<String> for LogRef {
    type Error = &'static str;

    fn try_from(entry: String) -> Result<LogRef, &'static str> {
        LogRef::parse(&entry).ok_or("invalid name of a log object")
    }
}

/// An object that lists some hundred log objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The object.
    pub id: Id,
    /// The numbers of its log objects lie in here.
    pub numbers: Range<u64>,
    /// Where the last of them ends.
    #[serde(with = "text")]
    pub end: Lsn,
    /// The latest commit time in them.
    pub committed: Time,
    /// Their bytes in the bucket.
    pub stored: u64,
}

impl Page {
    /// Describes the object `id`, which lists these; `None` if there are none.
    #[must_use]
    pub fn of(id: Id, logs: &[LogRef]) -> Option<Page> {
        let (first, last) = (logs.first()?, logs.last()?);
        Some(Page {
            id,
            numbers: first.number()..last.point.next_log,
            end: last.point.end,
            committed: logs.iter().map(|log| log.committed).max()?,
            stored: logs.iter().map(|log| log.stored).fold(0, u64::saturating_add),
        })
    }

    /// Reads an object's content.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(content: Bytes) -> Result<Vec<LogRef>, FormatError> {
        serde_json::from_slice(&content)
            .map_err(|_| FormatError::Malformed("it is not a list of log objects"))
    }
}

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogTable {
    /// Log objects below this number were written in format 1, and are not listed.
    pub first: u64,
    /// The older objects.
    pub pages: Vec<Page>,
    /// The newer ones.
    pub recent: Vec<LogRef>,
}
