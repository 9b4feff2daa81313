//! The reads in the writer's process that are under way, which the low-water mark may not pass (rule D321).

use std::sync::{Mutex, MutexGuard, PoisonError};

use types::Lsn;

/// What keeps the low-water mark back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Readers {
    /// The lowest position of the replicas that are known.
    pub replicas: Lsn,
    /// A replica that is not known reads at or above this.
    pub confirmed: Lsn,
    /// The lowest position of the reads in this process.
    pub local: Lsn,
}

/// Each held position, in ascending order, and the number of its holds.
#[derive(Debug, Default)]
pub(crate) struct ReadHolds(Mutex<Vec<(Lsn, usize)>>);

/// Keeps pages readable from the durable point at which it was taken, until it is dropped.
#[doc(hidden)]
#[derive(Debug)]
#[must_use = "it holds nothing once it is dropped"]
pub struct ReadHold<'a> {
    holds: &'a ReadHolds,
    position: Lsn,
}

impl ReadHolds {
    fn lock(&self) -> MutexGuard<'_, Vec<(Lsn, usize)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `durable` is called under the lock, so a hold that [`ReadHolds::lowest`] has missed is at a later durable point.
    pub(crate) fn take(&self, durable: impl FnOnce() -> Lsn) -> ReadHold<'_> {
        let mut held = self.lock();
        let position = durable();
        match held.last_mut() {
            Some((last, count)) if *last == position => *count += 1,
            _ => held.push((position, 1)),
        }
        ReadHold { holds: self, position }
    }

    /// [`Lsn::MAX`] if there is none.
    pub(crate) fn lowest(&self) -> Lsn {
        self.lock().first().map_or(Lsn::MAX, |(position, _)| *position)
    }
}

impl Drop for ReadHold<'_> {
    fn drop(&mut self) {
        let mut held = self.holds.lock();
        held.retain_mut(|(position, count)| {
            *count -= usize::from(*position == self.position);
            *count > 0
        });
    }
}
