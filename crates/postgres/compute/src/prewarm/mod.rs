//! Prewarming: a writer records which blocks it has cached in the volume, and the next writer and the replicas
//! that would take over fetch them in the background.
//!
//! - D70: the working set is a hint. It names blocks and holds none of their content, so a stale or unreadable one
//!   costs time and nothing else.
//!
//! Reading order: [`working_set`] (the format), `load`, `save`, `follow`, `buffers`.

mod buffers;
pub(crate) mod follow;
mod load;
mod save;
pub mod working_set;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use seam::SharedBoard;

use crate::auxiliary::message::Carrier;
use crate::cache::Cache;
use crate::catalog::file;
use crate::daemon::host::Host;
use crate::daemon::options::ComputeOptions;
use crate::ingest::state::Shared;
use crate::prewarm::load::Loader;

/// How often the working set is saved, at most, unless the options say otherwise.
const SAVE_EVERY: Duration = Duration::from_secs(60);

/// The prewarming thread's parts. It ends with the cache.
pub(crate) struct Prewarm {
    instance: seam::Instance,
    board: SharedBoard,
    shared: Arc<Shared>,
    carrier: Arc<Carrier>,
    loader: Loader,
    /// Whether the server takes writes: neither its start nor its shutdown is to be disturbed.
    is_ready: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Prewarm {
    /// Starts the thread, unless prewarming is off.
    pub(crate) fn start(
        host: &Host<'_>,
        (cache, board): (&Cache, SharedBoard),
        (shared, carrier): (Arc<Shared>, Arc<Carrier>),
        is_ready: impl Fn() -> bool + Send + Sync + 'static,
    ) -> io::Result<()> {
        let Some(loader) = Loader::new(host, cache) else { return Ok(()) };
        let prewarm = Prewarm {
            instance: host.instance,
            board,
            shared,
            carrier,
            loader,
            is_ready: Box::new(is_ready),
        };
        let interval = ComputeOptions::current().working_set_interval.unwrap_or(SAVE_EVERY);
        let thread = std::thread::Builder::new().name("prewarm".to_owned());
        thread.spawn(move || prewarm.run(interval)).map(drop)
    }

    fn run(&self, interval: Duration) {
        let blocks = self.loader.load(&self.stored_pieces().concat(), &self.is_ready, &|_| true);
        self.save_periodically(interval, blocks);
    }

    fn stored_pieces(&self) -> Vec<bytes::Bytes> {
        let router = self.shared.router();
        let piece = |number| router.catalog.file(number).cloned().unwrap_or_default();
        file::WORKING_SET.map(piece).collect()
    }
}
