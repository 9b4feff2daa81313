//! The state of an archiver's tasks: which are running, which have failed, and what the last ones left. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::collect::Collect;
use super::collect_saves::Swept;
use super::task::Lane;
use super::tuning::UPLOADS_MAX;
use crate::bucket::Bucket;
use crate::format::root::Root;
use crate::layers::objects::Names;
use crate::time::Time;

/// A lane whose last task has failed.
pub(super) struct Failure {
    pub at: Time,
    pub pause: Duration,
    pub why: String,
}

/// See the module's description. Its times are on the steady clock.
pub(super) struct Schedule {
    /// The last index that is known to be written, and the number from which objects may belong to tasks that it lacks.
    pub published: Arc<Root>,
    pub unfinished: u64,
    /// Whether the next index has something that readers should see soon.
    pub has_changes: bool,
    pub wants_poll: bool,
    pub url: String,
    pub is_directory: bool,
    pub encrypts: bool,
    pub next_task: u64,
    pub running: BTreeMap<u64, Lane>,
    pub failed: BTreeMap<Lane, Failure>,
    pub polled: Time,
    /// The snapshots that are marked as taken.
    pub marked: BTreeSet<String>,
    /// The next collection, and when its grace period began.
    pub garbage: Option<(Collect, Time)>,
    /// What the index of the last one named, unless it has left something.
    pub collected: Vec<u64>,
    pub swept: Swept,
}

impl Schedule {
    pub fn new(root: &Root, bucket: &dyn Bucket) -> Schedule {
        Schedule {
            published: Arc::new(root.clone()),
            unfinished: Names::first_of(1),
            has_changes: false,
            wants_poll: true,
            url: bucket.to_string(),
            is_directory: bucket.is_directory(),
            encrypts: bucket.encrypts(),
            next_task: 1,
            running: BTreeMap::new(),
            failed: BTreeMap::new(),
            polled: root.base.steady,
            marked: BTreeSet::new(),
            garbage: None,
            collected: Vec::new(),
            swept: Swept::new(),
        }
    }

    /// The failure that matters most.
    pub fn problem(&self) -> Option<&str> {
        self.failed.values().next().map(|failure| failure.why.as_str())
    }

    /// Whether the bucket was in order when its claims were last read.
    pub fn is_reachable(&self) -> bool {
        !self.failed.contains_key(&Lane::Publish) && !self.failed.contains_key(&Lane::Poll)
    }

    /// Whether the last upload has succeeded.
    pub fn takes_log(&self) -> bool {
        !self.failed.contains_key(&Lane::Upload)
    }

    /// Whether the lane may begin another task.
    pub fn is_free(&self, lane: Lane, steady: Time) -> bool {
        let limit = match lane {
            Lane::Upload => UPLOADS_MAX,
            Lane::Save => usize::MAX,
            _ => 1,
        };
        self.running.values().filter(|running| **running == lane).count() < limit
            && self
                .failed
                .get(&lane)
                .is_none_or(|failure| steady.since(failure.at) >= failure.pause)
    }
}
