//! The durable points at which a replica's servers start.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use daemon::{Position, role};
use registry::VolumeInfo;
use types::Lsn;

use crate::catalog::lock;
use crate::host::Host;
use crate::layout;
use crate::storage::{Members, Storage, View};

const LOOK_EVERY: Duration = Duration::from_millis(10);
/// A writer that runs leaves a gap between statements well before this.
const QUIET_WITHIN: Duration = Duration::from_secs(3);

/// The error of a replica whose writer keeps no binary log.
#[derive(Debug)]
pub struct NoBinlog;

impl std::fmt::Display for NoBinlog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("it replays the binary log, which the writer does not keep")
    }
}

/// What heartbeats report.
pub struct Pins {
    /// Of the server that gets new clients, and of the oldest that still has some.
    pub current: Lsn,
    pub oldest: Lsn,
    pub members: Arc<Members>,
}

impl Position for Pins {
    /// A promotion starts from the volume, so it does not depend on how far the server has followed.
    fn replayed(&self) -> Lsn {
        self.members.durable()
    }

    fn read_point(&self) -> Lsn {
        self.current
    }

    fn pin(&self) -> Option<Lsn> {
        Some(self.oldest)
    }

    fn learn(&self, volume: &VolumeInfo) {
        *lock(&self.members.volume) = volume.clone();
    }
}

/// The volume as of a pin.
pub struct Pinned {
    pub at: Lsn,
    /// No page has a higher LSN of InnoDB's.
    pub innodb_lsn: u64,
    pub storage: Arc<Storage>,
}

impl Pinned {
    /// Pins the first durable point from now on that lies between statements (rule M11). If the writer has died in
    /// one, it pins the state that the next writer will recover too.
    pub fn now(
        host: &Host<'_>,
        members: &Arc<Members>,
        check: &dyn Fn() -> anyhow::Result<()>,
    ) -> anyhow::Result<Pinned> {
        let begun = Instant::now();
        let view = |at| {
            let volume = lock(&members.volume);
            let view = View::Pinned(at, Arc::clone(members));
            Storage::new(&volume, view, host.config.party(&volume), Arc::clone(&host.stats))
        };
        members.survey(Lsn::ZERO)?;
        let first = members.durable();
        let reader = view(first);
        let (at, innodb_lsn) = loop {
            let (route, standing) = members.survey(members.durable())?;
            let activity = reader.activity_at(&route)?;
            if activity.is_busy && activity.quiet_at >= first.0 {
                break (Lsn(activity.quiet_at), standing.watermark);
            }
            if !activity.is_busy || begun.elapsed() > QUIET_WITHIN {
                break (route.read_point, standing.watermark);
            }
            check()?;
            std::thread::sleep(LOOK_EVERY);
        };
        let storage = view(at).with_catalog()?;
        let mut catalog = lock(&storage.catalog);
        if catalog.has_unknown_group() {
            let id = lock(&members.volume).id;
            let volume = role::read(host, id)?;
            *lock(&members.volume) = volume;
        }
        let manifest = catalog.manifest.as_ref().context("the volume holds no database yet")?;
        ensure!(
            manifest.series() == host.programs.series(),
            "the writer has yet to upgrade the system tables"
        );
        ensure!(catalog.has_binlog(), NoBinlog);
        catalog.left_out = layout::is_only_for_writer;
        drop(catalog);
        Ok(Pinned { at, innodb_lsn, storage: Arc::new(storage) })
    }
}
