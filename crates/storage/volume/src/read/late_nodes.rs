//! The storage nodes that have lately left a read of this process unanswered (rule D250).
//!
//! Readers are short-lived, and a bad network path is the whole process's, so they share this. It decides only whom
//! to ask first.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const REMEMBERED_FOR: Duration = Duration::from_secs(60);

/// By address, since the nodes of different installations have the same names.
static LATE: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

fn late() -> MutexGuard<'static, BTreeMap<String, Instant>> {
    LATE.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn note(address: &str) {
    let mut late = late();
    late.retain(|_, noted| noted.elapsed() < REMEMBERED_FOR);
    late.insert(address.to_owned(), Instant::now());
}

/// The node has answered after all.
pub(super) fn forget(address: &str) {
    late().remove(address);
}

pub(super) fn contains(address: &str) -> bool {
    late().get(address).is_some_and(|noted| noted.elapsed() < REMEMBERED_FOR)
}
