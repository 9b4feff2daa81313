//! The seeding that is under way: jobs for the worker, and the flushes that are paused for clones (rule N20).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use segstore::FlushLimit;
use types::SegmentId;

use crate::requester::ConnectionId;
use crate::seed::worker::Job;

/// Flushes go on after so long, even if the client that paused them hangs.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The same while the log that cannot be flushed makes writers wait.
const BLOCKING_PAUSE_MAX: Duration = Duration::from_secs(3);

/// What the log loop remembers of seeding.
pub(crate) struct Seeding {
    pub(crate) jobs: SyncSender<Job>,
    /// Segments that a worker has.
    pub(crate) segments: BTreeSet<SegmentId>,
    pub(crate) pauses: BTreeMap<(ConnectionId, SegmentId), (Instant, FlushLimit)>,
}

impl Seeding {
    pub(crate) fn new(jobs: SyncSender<Job>) -> Seeding {
        Seeding { jobs, segments: BTreeSet::new(), pauses: BTreeMap::new() }
    }

    /// Ends the pauses that have lasted too long.
    pub(crate) fn expire(&mut self, now: Instant, blocks_writers: bool) {
        let longest = if blocks_writers { BLOCKING_PAUSE_MAX } else { PAUSE_MAX };
        self.pauses.retain(|_, (since, _)| now < *since + longest);
    }

    /// Ends a closed connection's pauses.
    pub(crate) fn line_ended(&mut self, line: ConnectionId) {
        self.pauses.retain(|(owner, _), _| *owner != line);
    }
}
