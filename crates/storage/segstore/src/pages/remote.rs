//! A page file that is still in a backup: its address, and which of its bytes the local sparse file has (S33).
//!
//! Only memory knows what is present. After a restart nothing is, until the manifest calls the file local.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};

use bytes::Bytes;

use crate::sync::lock;

/// Bytes are asked for in units of this size, from the file's start.
pub(crate) const UNIT: u64 = 64 << 10;
/// No request crosses a multiple of this.
pub(crate) const REQUEST_BYTES_MAX: u64 = 8 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Requested,
    Present,
}

/// See the module's description.
pub(crate) struct Remote {
    pub(crate) address: Bytes,
    length: u64,
    /// By number; the others are absent.
    units: Mutex<BTreeMap<u64, Unit>>,
    changed: Condvar,
    is_local: AtomicBool,
    /// How often its download has failed. The others go first.
    pub(crate) failures: AtomicU32,
}

/// Bytes that one thread is fetching. They are absent again unless it calls [`Request::arrived`].
pub(crate) struct Request<'a> {
    remote: &'a Remote,
    pub(crate) bytes: Range<u64>,
    has_arrived: bool,
}

fn units(bytes: &Range<u64>) -> Range<u64> {
    bytes.start / UNIT..bytes.end.div_ceil(UNIT)
}

/// The requests that cover these bytes of a file of this length.
pub(crate) fn aligned(bytes: &Range<u64>, length: u64) -> impl Iterator<Item = Range<u64>> + use<> {
    let units = units(bytes);
    let (mut at, end) = (units.start * UNIT, (units.end * UNIT).min(length));
    std::iter::from_fn(move || {
        let request = at..(at + 1).next_multiple_of(REQUEST_BYTES_MAX).min(end);
        at = request.end;
        (!request.is_empty()).then_some(request)
    })
}

impl Remote {
    pub(crate) fn new(address: Bytes, length: u64) -> Remote {
        let (units, changed, is_local, failures) = Default::default();
        Remote { address, length, units, changed, is_local, failures }
    }

    pub(crate) fn is_local(&self) -> bool {
        self.is_local.load(Ordering::Acquire)
    }

    /// The whole file is durable here, and the manifest says so.
    pub(crate) fn set_local(&self) {
        self.is_local.store(true, Ordering::Release);
        lock(&self.units).clear();
        self.changed.notify_all();
    }

    /// Where the first of these bytes lies that is not present.
    pub(crate) fn first_missing(&self, bytes: &Range<u64>) -> Option<u64> {
        let known = lock(&self.units);
        let unit = units(bytes).find(|unit| known.get(unit) != Some(&Unit::Present));
        unit.filter(|_| !self.is_local()).map(|unit| unit * UNIT)
    }

    pub(crate) fn present_bytes(&self) -> u64 {
        let present = lock(&self.units).values().filter(|unit| **unit == Unit::Present).count();
        (present as u64 * UNIT).min(self.length)
    }

    /// Has bytes that failed a check fetched again.
    pub(crate) fn forget(&self, bytes: &Range<u64>) {
        let units = units(bytes);
        lock(&self.units).retain(|unit, state| *state != Unit::Present || !units.contains(unit));
    }

    /// The next request for `needed`; `None` once all of that is present. Waits for what other threads are fetching.
    /// It reads `ahead` further bytes, or twice as many as are present just before it: then a scan is under way.
    pub(crate) fn request(&self, needed: &Range<u64>, ahead: u64) -> Option<Request<'_>> {
        let mut known = lock(&self.units);
        let first = loop {
            let mut needed = units(needed).filter(|_| !self.is_local());
            match needed.find(|unit| known.get(unit) != Some(&Unit::Present))? {
                unit if known.contains_key(&unit) => {
                    known = self.changed.wait(known).unwrap_or_else(PoisonError::into_inner);
                }
                unit => break unit,
            }
        };
        let before = (0..first).rev().take((REQUEST_BYTES_MAX / UNIT) as usize);
        let behind = before.take_while(|unit| known.contains_key(unit)).count() as u64 * UNIT;
        let wanted =
            first * UNIT..needed.end.saturating_add(ahead.max(2 * behind)).min(self.length);
        let mut bytes = aligned(&wanted, self.length).next()?;
        if let Some((taken, _)) = known.range(units(&bytes)).next() {
            bytes.end = taken * UNIT;
        }
        known.extend(units(&bytes).map(|unit| (unit, Unit::Requested)));
        Some(Request { remote: self, bytes, has_arrived: false })
    }
}

impl Request<'_> {
    /// The bytes are in the local file.
    pub(crate) fn arrived(mut self) {
        self.has_arrived = true;
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        let mut known = lock(&self.remote.units);
        for unit in units(&self.bytes) {
            if self.has_arrived {
                known.insert(unit, Unit::Present);
            } else {
                known.remove(&unit);
            }
        }
        self.remote.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_aligned_grow_along_a_scan_and_never_overlap() {
        let length = 3 * REQUEST_BYTES_MAX + 5;
        let remote = Remote::new(Bytes::new(), length);
        let fetch = |needed: Range<u64>| {
            let request = remote.request(&needed, UNIT)?;
            let bytes = request.bytes.clone();
            request.arrived();
            Some(bytes)
        };
        drop(remote.request(&(0..1), 0));
        assert_eq!(remote.first_missing(&(0..1)), Some(0), "a failed request leaves nothing");
        assert_eq!(fetch(length - 1..length), Some(length - 5..length));
        assert_eq!(fetch(9 * UNIT + 1..9 * UNIT + 2), Some(9 * UNIT..11 * UNIT));
        let mut requests = Vec::new();
        while let Some(at) = remote.first_missing(&(0..length)) {
            requests.extend(fetch(at..at + 1));
        }
        let fetched: u64 = requests.iter().map(|bytes| bytes.end - bytes.start).sum();
        assert_eq!(fetched, length - 5 - 2 * UNIT);
        assert!(requests.len() < 10, "{requests:?}");
        assert!(requests.iter().all(|bytes| aligned(bytes, length).eq([bytes.clone()])));
        remote.forget(&(UNIT - 1..UNIT + 1));
        assert_eq!(fetch(0..length), Some(0..2 * UNIT));
    }
}
