//! Answers what a writer's server asks about its slots (`shim` L20 to L22).

use std::sync::{Arc, Mutex};

use anyhow::Context as _;
use link::Party;
use seam::Request;
use types::{History, Timeline};

use crate::daemon::host::Host;
use crate::ingest::state::Shared;
use crate::server::attachment::Attachment;
use crate::slots::restore::install;
use crate::slots::track::Tracker;
use crate::slots::wal::HeldWal;

/// A running writer's replication slots.
#[derive(Debug)]
pub(crate) struct Slots {
    tracker: Arc<Tracker>,
    wal: HeldWal,
}

impl Slots {
    /// Takes up the slots in the data directory, and reports on them until dropped. Must be called before any
    /// WAL is read.
    pub(crate) fn start(
        host: &Host<'_>,
        shared: &Arc<Shared>,
        (party, history): (Party, History),
        attachment: &Attachment,
    ) -> anyhow::Result<Slots> {
        let (pgdata, shared, attachment) = (host.server.pgdata(), Arc::clone(shared), *attachment);
        let tracker = Tracker::new(pgdata.clone(), Arc::clone(&shared), attachment.segment_size);
        tracker.update().context("cannot read the replication slots")?;
        let tracker = Arc::new(tracker);
        let (reporter, metrics) = (Arc::downgrade(&tracker), host.metrics.slots.clone());
        let report = move || Tracker::report(&reporter, &metrics);
        std::thread::Builder::new().name("slots".to_owned()).spawn(report)?;
        let rebuilding = Mutex::new(());
        Ok(Slots {
            tracker,
            wal: HeldWal { pgdata, shared, party, history, attachment, rebuilding },
        })
    }

    /// Zero or an errno for the server; `None` when the request is not about slots.
    pub(crate) fn answer(&self, request: Request) -> Option<i32> {
        let outcome = match request {
            Request::Slots => self.tracker.update().map(|()| 0),
            Request::InstallSlots => install(&self.wal.pgdata).map(|()| 0),
            Request::HeldSegment { timeline, high, low } => {
                let rebuilt = self.wal.rebuild(Timeline(timeline), high, low);
                rebuilt.map(|is_held| if is_held { 0 } else { libc::ENOENT })
            }
            _ => return None,
        };
        Some(outcome.unwrap_or_else(|error| {
            let error = format!("{error:#}");
            tracing::error!(error, ?request, "request for a replication slot failed");
            libc::EIO
        }))
    }
}
