//! Pages of a lazily restored volume that are still in an object store (rule N21). One thread downloads them in order;
//! a few others fetch what reads need at once. Only these threads ever wait for the object store.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use segstore::{ImageSource, NOT_DOWNLOADED};
use types::{PageKey, SegmentId};
use wire::{Message, PageAnswer, Refusal};

use crate::maintenance::yield_to_everybody;
use crate::net::channels::{Asker, Post};
use crate::read::handlers::{self, Exports};
use crate::shared::Shared;

/// Threads that fetch for reads.
pub(crate) const FETCHERS: usize = 4;
/// Reads that may wait for them; more are refused, and asked again.
const WAITING_MAX: usize = 256;
/// A read that has waited for so long has been given up by its client.
const STALE_AFTER: Duration = Duration::from_secs(20);
/// An object may leave the cache again before it is read.
const TRIES: usize = 3;
/// Between two looks for work. A new segment is left alone for one round, so that its first instance starts sooner.
const IDLE: Duration = Duration::from_secs(2);

/// A read that waits for the object store.
type Read = (Asker, Message, Instant);

/// What the threads of a node share about downloads.
pub(crate) struct Images {
    source: OnceLock<Arc<dyn ImageSource>>,
    reads: (SyncSender<Read>, Mutex<Receiver<Read>>),
    problems: Mutex<BTreeMap<SegmentId, String>>,
}

impl Images {
    pub(crate) fn new() -> Images {
        let (sender, receiver) = sync_channel(WAITING_MAX);
        let (source, problems) = Default::default();
        Images { source, reads: (sender, Mutex::new(receiver)), problems }
    }

    pub(crate) fn set_source(&self, source: Arc<dyn ImageSource>) {
        self.source.get_or_init(|| source);
    }

    pub(crate) fn source(&self) -> Result<&dyn ImageSource, String> {
        let source = self.source.get().map(|source| &**source);
        source.ok_or_else(|| "this node cannot read backups".to_owned())
    }

    /// Why the segment's last download failed.
    pub(crate) fn problem(&self, id: SegmentId) -> Option<String> {
        self.problems().get(&id).cloned()
    }

    fn problems(&self) -> MutexGuard<'_, BTreeMap<SegmentId, String>> {
        self.problems.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a read was refused only because its page has yet to be fetched.
pub(crate) fn is_not_downloaded(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Malformed(why) if why == NOT_DOWNLOADED)
}

fn needs_fetch(answer: &Message) -> bool {
    let is_missing =
        |page: &PageAnswer| matches!(page, PageAnswer::Failed(why) if is_not_downloaded(why));
    match answer {
        Message::Refused(refusal) => is_not_downloaded(refusal),
        Message::Pages(pages) => pages.iter().any(is_missing),
        _ => false,
    }
}

/// [`handlers::answer`] for a reader loop; `None` if a fetcher will answer instead.
pub(crate) fn answer_or_defer(
    shared: &Shared,
    exports: &mut Exports,
    (from, version): (Asker, Option<u16>),
    message: Message,
) -> Option<Message> {
    let again = match &message {
        Message::ReadPages { segment, .. }
        | Message::ReadVersions { segment, .. }
        | Message::Scan { segment, .. }
            if shared.store.remote_objects(*segment) > 0 =>
        {
            Some(message.clone())
        }
        _ => None,
    };
    let answer = handlers::answer(shared, exports, (from.line, version), message);
    let defer = |message| shared.images.reads.0.try_send((from, message, Instant::now())).is_ok();
    (!again.filter(|_| needs_fetch(&answer)).is_some_and(defer)).then_some(answer)
}

/// Answers deferred reads until the node stops.
pub(crate) fn serve_reads(shared: &Shared, post: &Post) {
    while !shared.stopping() {
        let queue = shared.images.reads.1.lock().unwrap_or_else(PoisonError::into_inner);
        let Ok((from, message, since)) = queue.recv_timeout(IDLE) else { continue };
        drop(queue);
        let answer = match since.elapsed() < STALE_AFTER {
            true => answer_page_by_page(shared, message),
            false => Err(Refusal::Malformed(NOT_DOWNLOADED.to_owned())),
        };
        post.answer(from, &answer.unwrap_or_else(Message::Refused));
    }
}

/// One request may need more objects than the cache holds.
fn answer_page_by_page(shared: &Shared, message: Message) -> Result<Message, Refusal> {
    let refusal = |answer| match answer {
        Message::Refused(refusal) => refusal,
        _ => Refusal::Malformed("unexpected answer from the store".to_owned()),
    };
    match message {
        Message::ReadPages { segment, read_point, complete_to, keys } => {
            let one = |key: PageKey| {
                let read = Message::ReadPages { segment, read_point, complete_to, keys: vec![key] };
                match fetch_and_answer(shared, segment, key, &read)? {
                    Message::Pages(pages) => Ok(pages),
                    other => Err(refusal(other)),
                }
            };
            let pages: Result<Vec<_>, _> = keys.into_iter().map(one).collect();
            Ok(Message::Pages(pages?.concat()))
        }
        Message::ReadVersions { segment, read_point, complete_to, keys } => {
            let one = |key: PageKey| {
                let keys = vec![key];
                let read = Message::ReadVersions { segment, read_point, complete_to, keys };
                match fetch_and_answer(shared, segment, key, &read)? {
                    Message::Versions(versions) => Ok(versions),
                    other => Err(refusal(other)),
                }
            };
            let versions: Result<Vec<_>, _> = keys.into_iter().map(one).collect();
            Ok(Message::Versions(versions?.concat()))
        }
        Message::Scan { segment, from, .. } => fetch_and_answer(shared, segment, from, &message),
        other => Err(refusal(other)),
    }
}

fn fetch_and_answer(
    shared: &Shared,
    segment: SegmentId,
    key: PageKey,
    read: &Message,
) -> Result<Message, Refusal> {
    for _ in 0..TRIES {
        let answer = handlers::answer(shared, &mut Exports::new(), (0, None), read.clone());
        if !needs_fetch(&answer) {
            return Ok(answer);
        }
        let source = shared.images.source().map_err(Refusal::Malformed)?;
        shared
            .store
            .fetch(segment, &key, source)
            .map_err(|error| error.refusal(types::Lsn::ZERO))?;
    }
    Err(Refusal::Malformed(NOT_DOWNLOADED.to_owned()))
}

/// Downloads until the node stops.
pub(crate) fn run(shared: &Shared) {
    yield_to_everybody();
    let mut known = Vec::new();
    while !shared.stopping() {
        let segments = shared.store.downloading();
        shared.images.problems().retain(|id, _| segments.contains(id));
        let remote: u64 = segments.iter().map(|id| shared.store.remote_objects(*id)).sum();
        shared.metrics.remote_objects.set(remote.cast_signed());
        let mut is_busy = false;
        for id in segments.iter().filter(|id| known.contains(*id)) {
            is_busy |= !shared.stopping() && download(shared, *id);
        }
        known = segments;
        if !is_busy {
            thread::park_timeout(IDLE);
        }
    }
}

/// Downloads one file; returns whether that worked.
fn download(shared: &Shared, id: SegmentId) -> bool {
    let source = shared.images.source();
    match source.and_then(|from| shared.store.download(id, from).map_err(|why| why.to_string())) {
        Ok(worked) => {
            shared.images.problems().remove(&id);
            if worked && shared.store.remote_objects(id) == 0 {
                tracing::info!(segment = %id, "segment downloaded from its backup");
            }
            worked
        }
        Err(error) => {
            if shared.images.problems().insert(id, error.clone()).is_none() {
                tracing::warn!(segment = %id, error, "cannot download from the backup; will retry");
            }
            false
        }
    }
}
