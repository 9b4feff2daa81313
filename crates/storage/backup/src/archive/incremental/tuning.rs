//! Sizes and periods. The request budget follows from the periods (rule B19).

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// On average, at most one log object that is not full is written in this time.
pub(super) const FLUSH_EVERY: Duration = Duration::from_secs(5);
/// How far a volume that was idle may get ahead of that.
pub(super) const FLUSH_BURST: Duration = Duration::from_secs(30);
/// Between two indexes, and two looks for snapshot requests, when nothing calls for one.
pub(super) const IDLE_EVERY: Duration = Duration::from_secs(600);
/// Between two such looks in a directory.
pub(super) const POLL_DIRECTORY_EVERY: Duration = Duration::from_secs(2);
/// After a request, the index waits at most this long for the log to reach that moment.
pub(super) const REQUEST_WAITS: Duration = Duration::from_secs(3);
/// The log has become quiet after this long without a record.
pub(super) const QUIET_AFTER: Duration = Duration::from_secs(3);
/// Between a task's failure and the next try. There is no last one.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(1);
/// That doubles up to this for cuts and compactions, and up to the grace period for garbage.
pub(super) const RETRY_AFTER_MAX: Duration = Duration::from_secs(4);
/// Between two surveys while log objects fill up. The log then comes evenly, and need not wait in files.
pub(super) const BUSY_SURVEY_EVERY: Duration = Duration::from_millis(100);
/// Largest log object before compression, but for its last record.
const LOG_OBJECT_BYTES_MAX: u32 = 2 << 20;
/// Log objects that are uploaded at once.
pub(super) const UPLOADS_MAX: usize = 4;
/// A cut, and an index, is due after this many log objects, however small.
pub(super) const UNCUT_OBJECTS_MAX: u64 = 128;
/// Runs of one tier that are merged into one of the next.
pub(super) const FAN_IN: usize = 8;

/// The values that tests make smaller.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Tuning {
    /// How far back moments stay restorable.
    pub retention: Duration,
    /// How long an object stays after the index has dropped it.
    pub grace: Duration,
    /// Size of a chunk before compression.
    pub object_bytes: u32,
    /// Log that is sorted at once. A restore replays no more than about this.
    pub cut_bytes: u64,
    /// Log objects in one page of the log table.
    pub page_entries: usize,
    /// Chunks that one task writes.
    pub chunks_per_task: usize,
}

impl Tuning {
    /// The defaults for this retention.
    #[must_use]
    pub fn new(retention: Duration) -> Tuning {
        Tuning {
            retention,
            grace: (retention / 4).clamp(Duration::from_secs(10), Duration::from_secs(3600)),
            object_bytes: 4 << 20,
            cut_bytes: 12 << 20,
            page_entries: 512,
            chunks_per_task: 32,
        }
    }

    pub(super) fn log_object_bytes(&self) -> usize {
        self.object_bytes.min(LOG_OBJECT_BYTES_MAX) as usize
    }

    /// The longest time between two indexes. Retention advances with them.
    pub(super) fn index_every(&self) -> Duration {
        (self.retention / 8).clamp(Duration::from_secs(1), IDLE_EVERY)
    }
}
