//! Writes pages into the cache after their readers have got them (rule C18), so that no event loop waits for the disk.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::Builder;
use std::time::Duration;

use bytes::Bytes;
use seam::State;

use crate::cache::fill::Filler;
use crate::cache::local::Local;
use crate::cache::prefetcher::Prefetcher;

/// Pages that may wait, each perhaps with an open file of its own. More are not cached.
const QUEUED_MAX: usize = 256;
/// The thread rests after each round, so that it is woken once for many pages.
const REST: Duration = Duration::from_millis(1);

/// A page, and its block's state from before it was requested.
pub(super) struct Fetched {
    pub(super) local: Arc<Local>,
    pub(super) block: u32,
    pub(super) seen: State,
    pub(super) page: Bytes,
}

/// The thread ends when this is dropped.
pub(super) struct WriteBehind(SyncSender<Fetched>);

impl WriteBehind {
    pub(super) fn start(filler: Arc<Filler>, prefetcher: Prefetcher) -> io::Result<WriteBehind> {
        let (queue, pages) = sync_channel(QUEUED_MAX);
        let thread = Builder::new().name("cache-writer".to_owned());
        thread.spawn(move || work(&filler, &prefetcher, &pages))?;
        Ok(WriteBehind(queue))
    }

    pub(super) fn push(&self, fetched: Fetched) {
        if self.0.try_send(fetched).is_err() {
            tracing::trace!("a page is not cached: the disk is behind");
        }
    }
}

fn work(filler: &Filler, prefetcher: &Prefetcher, pages: &Receiver<Fetched>) {
    while let Ok(first) = pages.recv() {
        for Fetched { local, block, seen, page } in std::iter::once(first).chain(pages.try_iter()) {
            filler.put_passed(&local, (block, seen), page);
            prefetcher.complete_chunk(filler, &local, block);
        }
        std::thread::sleep(REST);
    }
}
