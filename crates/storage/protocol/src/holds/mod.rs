//! Log holds: named consumers keep the volume's log from a position on (V17, V18).
//!
//! The held log is pages. While any hold wants log, the writer adds to every record a `Put` of that record, in
//! [`GROUP`] under a key that no engine uses, and a `Delete` releases what no hold wants any more. So a record is
//! held if and only if it is durable, and the held log is copied, scrubbed and repaired like any other page. Storage
//! nodes know nothing of holds.
//!
//! Invariant: while there is a floor, every record that ends above it is held, and so is every attachment at or
//! above it.
//!
//! Reading order: this file (the writer's side), `read` (the consumer's side), `format`.

mod format;
mod read;

use std::collections::BTreeMap;

use bytes::Bytes;
use types::{GroupId, Lsn};
use wire::Change;

pub use format::{HoldError, decode_hold, decode_record};
pub use read::{Scan, Scanned};

use crate::Record;

/// The group that stores holds and the held log.
pub const GROUP: GroupId = GroupId(0);

/// Largest record that can be held, with its changes: it must fit into one batch twice.
pub const RECORD_BYTES_MAX: usize = 30 << 20;

/// One consumer's claim on the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The consumer needs the records that end above this position. `None`: it needs no log for now.
    pub from: Option<Lsn>,
    /// The hold stops keeping log once it is more than this many bytes behind.
    pub limit_bytes: u64,
    /// The consumer's own state, stored atomically with the position.
    pub state: Bytes,
}

impl Hold {
    /// Where it needs the log from, and the last end of the log at which it is within its limit.
    fn range(&self) -> Option<(Lsn, Lsn)> {
        self.from.map(|from| (from, Lsn(from.0.saturating_add(self.limit_bytes))))
    }
}

/// A volume's holds as of the last record appended, and the changes that wait for the next one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holds {
    /// By name, each with the number of its page.
    holds: BTreeMap<String, (u64, Hold)>,
    floor: Option<Lsn>,
    /// End of the last record appended.
    end: Lsn,
    /// Hold pages to write with the next record; `None` deletes one.
    changed: BTreeMap<u64, Option<Bytes>>,
    /// Attachments to write with the next record.
    attached: Vec<(Lsn, Bytes)>,
    /// The floor stays as it is while the log ends at or below this, unless a hold changes.
    review_after: Lsn,
    /// The stored floor is wrong, because a writer without holds has written since.
    interrupted: bool,
}

impl Holds {
    /// Creates or replaces a hold. It is durable with the next record. Log that was released, or written before any
    /// hold wanted it, does not come back: see [`Holds::covers`].
    pub fn put(&mut self, name: &str, hold: Hold) {
        let number = match self.holds.get(name) {
            Some((_, known)) if *known == hold => return,
            Some((number, _)) => *number,
            None => self.holds.values().map(|(number, _)| number + 1).max().unwrap_or(0),
        };
        self.changed.insert(number, Some(format::encode_hold(name, &hold)));
        self.holds.insert(name.to_owned(), (number, hold));
    }

    /// Drops a hold with the next record.
    pub fn remove(&mut self, name: &str) {
        if let Some((number, _)) = self.holds.remove(name) {
            self.changed.insert(number, None);
        }
    }

    /// Stores bytes with the next record, for as long as the log at `position` is held. Consumers list attachments
    /// without reading the log.
    pub fn attach(&mut self, position: Lsn, bytes: Bytes) {
        self.attached.push((position, bytes));
    }

    /// A hold by its name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Hold> {
        self.holds.get(name).map(|(_, hold)| hold)
    }

    /// All holds, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Hold)> {
        self.holds.iter().map(|(name, (_, hold))| (name.as_str(), hold))
    }

    /// Every record that ends above this is held. `None`: no log is held.
    #[must_use]
    pub fn floor(&self) -> Option<Lsn> {
        self.floor
    }

    /// End of the last record appended: the earliest position from which a new hold is sure to be covered.
    #[must_use]
    pub fn end(&self) -> Lsn {
        self.end
    }

    /// Whether a consumer at this position finds all the log it needs. One that does not must be told so.
    #[must_use]
    pub fn covers(&self, from: Lsn) -> bool {
        from >= self.floor.unwrap_or(self.end)
    }

    /// Bytes of log that are held.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.floor.map_or(0, |floor| self.end.bytes_since(floor))
    }

    /// The highest end of a record to which [`Holds::append`] adds nothing, while no hold changes; zero if it may add
    /// to any. Such records may be passed with [`Holds::skip_to`] instead.
    #[doc(hidden)]
    #[must_use]
    pub fn idle_until(&self) -> Lsn {
        let is_idle = self.floor.is_none()
            && self.changed.is_empty()
            && self.attached.is_empty()
            && !self.interrupted;
        if is_idle { self.review_after } else { Lsn::ZERO }
    }

    /// Passes a record that ends at or below [`Holds::idle_until`].
    #[doc(hidden)]
    #[inline]
    pub fn skip_to(&mut self, end: Lsn) {
        self.end = end;
    }

    /// Adds to the log's next record what holds it, and the changes that have been waiting. Every record of the
    /// volume passes through here, in order, before it is submitted.
    pub fn append(&mut self, record: &mut Record) {
        let end = record.span.end;
        let mut floor = self.floor;
        if !self.changed.is_empty() || end > self.review_after {
            floor = self.review(end);
        }
        if floor.is_some() && format::weight(record) > RECORD_BYTES_MAX {
            floor = floor.max(Some(end));
        }
        let mut changes = Vec::new();
        if std::mem::take(&mut self.interrupted) || floor != self.floor {
            changes.extend(format::move_floor(floor));
        }
        (self.floor, self.end) = (floor, end);
        for (number, page) in std::mem::take(&mut self.changed) {
            changes.push(format::change_hold(number, page));
        }
        let is_held = |position: Lsn| floor.is_some_and(|floor| position >= floor);
        for ((position, bytes), index) in self.attached.drain(..).zip(0..) {
            if is_held(position) {
                changes.push(Change::Put(format::attachment_key(position, end, index), bytes));
            }
        }
        if floor.is_some_and(|floor| end > floor) {
            changes.push(Change::Put(format::record_key(end), format::encode_record(record)));
        }
        if changes.is_empty() {
            return;
        }
        match record.parts.first_mut() {
            Some((GROUP, known, _)) => known.append(&mut changes),
            _ => record.parts.insert(0, (GROUP, changes, Bytes::new())),
        }
    }

    /// The floor for a log that ends at `end`: the lowest position of the holds that are within their limits.
    fn review(&mut self, end: Lsn) -> Option<Lsn> {
        let ranges = self.holds.values().filter_map(|(_, hold)| hold.range());
        let within = ranges.filter(|(_, until)| end <= *until);
        self.review_after = within.clone().map(|(_, until)| until).min().unwrap_or(Lsn::MAX);
        let wanted = within.map(|(from, _)| from).min()?;
        // Never above the log's end, so that the record at the end always shows whether holding went on.
        Some(wanted.clamp(self.floor.unwrap_or(self.end), self.end))
    }
}
