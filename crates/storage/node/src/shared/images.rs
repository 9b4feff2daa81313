//! The object store that lazily restored segments are read from, and the reads that wait for it (rule N21).

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use segstore::ImageSource;
use types::SegmentId;
use wire::Message;

use crate::requester::Requester;

/// Reads that may wait for the fetch threads; more are refused, and asked again.
const WAITING_MAX: usize = 256;

/// A read that waits for the object store.
type Read = (Requester, Message, Instant);

/// What the threads of a node share about downloads.
pub(crate) struct Images {
    source: OnceLock<Arc<dyn ImageSource>>,
    reads: (SyncSender<Read>, Mutex<Receiver<Read>>),
    problems: Mutex<BTreeMap<SegmentId, String>>,
    last_read: Mutex<Option<Instant>>,
}

impl Images {
    pub(crate) fn new() -> Images {
        let (sender, receiver) = sync_channel(WAITING_MAX);
        let (source, problems, last_read) = Default::default();
        Images { source, reads: (sender, Mutex::new(receiver)), problems, last_read }
    }

    pub(crate) fn set_source(&self, source: Arc<dyn ImageSource>) {
        self.source.get_or_init(|| source);
    }

    pub(crate) fn source(&self) -> Result<&dyn ImageSource, String> {
        let source = self.source.get().map(|source| &**source);
        source.ok_or_else(|| "this node cannot read backups".to_owned())
    }

    /// Queues a read for the fetch threads; false if too many wait.
    pub(crate) fn defer(&self, from: Requester, message: Message) -> bool {
        *env::lock(&self.last_read) = Some(Instant::now());
        self.reads.0.try_send((from, message, Instant::now())).is_ok()
    }

    /// Whether a read has needed the object store within this time.
    pub(crate) fn was_read_within(&self, period: Duration) -> bool {
        env::lock(&self.last_read).is_some_and(|at| at.elapsed() < period)
    }

    /// The next deferred read, if one comes within `timeout`.
    pub(crate) fn next_read(&self, timeout: Duration) -> Option<Read> {
        env::lock(&self.reads.1).recv_timeout(timeout).ok()
    }

    /// Why the segment's last download failed.
    pub(crate) fn problem(&self, id: SegmentId) -> Option<String> {
        self.problems().get(&id).cloned()
    }

    pub(crate) fn problems(&self) -> MutexGuard<'_, BTreeMap<SegmentId, String>> {
        env::lock(&self.problems)
    }
}
