//! The threads that read ahead (rules C11 and C12).

use std::io;
use std::ops::Range;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::Builder;

use seam::SegmentName;

use crate::cache::fill::Filler;
use crate::cache::local::Local;
use crate::cache::open_files::KEPT_FOR;
use crate::cache::read_ahead;
use crate::cache::streams::Stream;

/// Each has one request in flight: as many as a group has members.
const THREADS: usize = types::COPIES;
/// Chunks that may wait. More are dropped, since they were only a guess.
const QUEUED_MAX: usize = 256;

struct Job {
    name: SegmentName,
    blocks: Range<u32>,
    stream: Option<Stream>,
}

/// The threads end when its last clone is dropped.
#[derive(Clone)]
pub(super) struct Prefetcher(SyncSender<Job>);

impl Prefetcher {
    pub(super) fn start(filler: &Arc<Filler>) -> io::Result<Prefetcher> {
        let (queue, jobs) = sync_channel(QUEUED_MAX);
        let jobs = Arc::new(Mutex::new(jobs));
        for _ in 0..THREADS {
            let (filler, jobs) = (Arc::clone(filler), Arc::clone(&jobs));
            Builder::new().name("cache-ahead".to_owned()).spawn(move || work(&filler, &jobs))?;
        }
        Ok(Prefetcher(queue))
    }

    /// Has blocks fetched in the background. With a stream, those that a full cache does not take go to the ring.
    pub(super) fn request(&self, name: &SegmentName, blocks: Range<u32>, stream: Option<&Stream>) {
        for chunk in read_ahead::chunks(blocks.start..blocks.end.min(seam::BLOCKS_PER_SEGMENT)) {
            if let Some(stream) = stream {
                stream.enqueue(name, chunk.clone());
            }
            let job = Job { name: *name, blocks: chunk.clone(), stream: stream.cloned() };
            if self.0.try_send(job).is_err() {
                tracing::trace!("read-ahead dropped");
                if let Some(stream) = stream {
                    stream.dequeue(name, &chunk);
                }
                return;
            }
        }
    }

    /// Has the rest of a missed block's chunk fetched, if enough of it has been used and there is space.
    pub(super) fn complete_chunk(&self, filler: &Filler, local: &Local, block: u32) {
        let (chunk, state) = (read_ahead::chunk_of(block), |block| local.map.state(block));
        if read_ahead::is_dense(block, |block| state(block).is_referenced())
            && chunk.clone().any(|block| state(block).is_absent())
            && filler.has_room(local)
        {
            self.request(&local.name, chunk, None);
        }
    }
}

fn work(filler: &Filler, jobs: &Mutex<Receiver<Job>>) {
    loop {
        let next = jobs.lock().unwrap_or_else(PoisonError::into_inner).recv_timeout(KEPT_FOR);
        match next {
            Ok(Job { name, blocks, stream: None }) => {
                filler.prefetch(&name, blocks.start, blocks.end - blocks.start);
            }
            Ok(Job { name, blocks, stream: Some(stream) }) => {
                filler.prefetch_for_scan(&name, blocks, &stream);
            }
            Err(RecvTimeoutError::Timeout) => filler.close_old_files(),
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
