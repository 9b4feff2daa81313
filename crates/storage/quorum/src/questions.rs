//! The questions that other crates ask about a protection group (rules Q1 and Q7).
//!
//! The caller says how many of the group's six membership slots are in some state, or gives one value for each slot.
//! The answer says what follows. A slot counts once, however many nodes it has: for a write, a slot whose member is
//! being replaced counts only with both its nodes ([`by_slot`]); for the other questions its present member decides.

use std::fmt;

use types::{COPIES, Members, NodeId, Place, READ_QUORUM, WRITE_QUORUM};

/// A quorum, for callers that choose one at run time. It displays as its size, for messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Quorum {
    /// Makes a record durable. Any two write quorums share a slot.
    Write,
    /// Shares a slot with every write quorum, so it knows of everything durable.
    Read,
}

impl Quorum {
    const fn size(self) -> usize {
        match self {
            Quorum::Write => WRITE_QUORUM,
            Quorum::Read => READ_QUORUM,
        }
    }

    /// Whether this many slots are such a quorum.
    #[must_use]
    pub const fn is_met(self, slots: usize) -> bool {
        slots >= self.size()
    }

    /// How many more slots it takes to make such a quorum.
    #[must_use]
    pub const fn shortfall(self, slots: usize) -> usize {
        self.size().saturating_sub(slots)
    }
}

impl fmt::Display for Quorum {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.size().fmt(formatter)
    }
}

/// Whether what this many slots have stored is durable: it survives the loss of a zone and one more node. Commits need
/// that, and so does opening a volume, which ends by writing its new history.
#[must_use]
pub const fn can_write(slots: usize) -> bool {
    Quorum::Write.is_met(slots)
}

/// Whether this many complete copies know of everything durable: at least one of them has each commit.
#[must_use]
pub const fn can_recover(slots: usize) -> bool {
    Quorum::Read.is_met(slots)
}

/// Whether the reports of this many slots show a reader which members may serve pages and log. One member serves a
/// read, but a reader that gets no acknowledgements cannot tell from fewer that it lacks no commit.
#[must_use]
pub const fn can_serve_pages(slots: usize) -> bool {
    Quorum::Read.is_met(slots)
}

/// Whether the other copies may be given up and rebuilt from this many survivors. From fewer, the new copies could
/// outvote the only ones that have a commit.
#[must_use]
pub const fn can_rebuild(slots: usize) -> bool {
    Quorum::Read.is_met(slots)
}

/// Whether the other slots are too few to write. A writer that this many slots do not hear commits nothing.
#[must_use]
pub const fn blocks_writes(slots: usize) -> bool {
    !can_write(COPIES.saturating_sub(slots))
}

/// Whether every slot has its copy, so that the group tolerates all the failures that it is designed for.
#[must_use]
pub const fn is_fully_replicated(slots: usize) -> bool {
    slots >= COPIES
}

/// How many of this many working slots can be lost before writes stop; zero also if they have stopped.
#[must_use]
pub const fn can_lose(slots: usize) -> usize {
    slots.saturating_sub(WRITE_QUORUM)
}

/// How many of this many slots are in every write quorum, whichever slots make it up.
#[must_use]
pub const fn write_overlap(slots: usize) -> usize {
    slots.saturating_sub(can_lose(COPIES))
}

/// The highest value that a write quorum has reached, given at most one for each slot.
#[must_use]
pub fn reached_by_write_quorum<T: Ord>(values: impl IntoIterator<Item = T>) -> Option<T> {
    highest_where(values.into_iter().collect(), can_write)
}

/// The highest value that enough slots have reached to block writes, given at most one for each slot. For example, of
/// the times for which each slot has not heard a writer: for how long that writer has committed nothing.
#[must_use]
pub fn reached_by_blocking_set<T: Ord>(values: impl IntoIterator<Item = T>) -> Option<T> {
    highest_where(values.into_iter().collect(), blocks_writes)
}

/// The lowest value that is certainly no less than what a write quorum has reached, given the values of only some
/// slots. A member whose SCL is at this bound has everything durable. `None` unless [`can_serve_pages`].
#[must_use]
pub fn durable_bound<T: Ord>(values: impl IntoIterator<Item = T>) -> Option<T> {
    let values: Vec<T> = values.into_iter().collect();
    let known = values.len();
    highest_where(values, |slots| can_serve_pages(known) && slots >= write_overlap(known))
}

/// One value for each slot, as it counts for writes: the lower of the two while a member is being replaced (rule Q6).
#[must_use]
pub fn by_slot<T: Ord>(members: &Members, value: impl Fn(NodeId) -> T) -> [T; COPIES] {
    members.places().map(|Place { present, joining }| match joining {
        Some(joining) => value(present.node).min(value(joining.node)),
        None => value(present.node),
    })
}

/// The highest value for which the number of values at or above it `suffices`.
fn highest_where<T: Ord>(mut values: Vec<T>, suffices: impl Fn(usize) -> bool) -> Option<T> {
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.into_iter().zip(1..).find(|(_, slots)| suffices(*slots)).map(|(value, _)| value)
}
