//! The durable point at which a replica starts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use daemon::{Position, ReplicaHeartbeat, role};
use innodb::keys::Key;
use registry::VolumeInfo;
use types::Lsn;

use crate::catalog::lock;
use crate::host::Host;
use crate::storage::{Members, Storage, View};

/// The server's DDL log is a row of blocks, and the first byte of one says whether its statement is unfinished.
const DDL_LOG: &[u8] = b"ddl_recovery.log";
const DDL_BLOCK_BYTES: usize = 4096;
const UNFINISHED: u8 = 1;

/// What heartbeats report.
pub struct Pin {
    pub at: Lsn,
    pub members: Arc<Members>,
    /// The volume's durable point when it was last surveyed.
    pub durable: AtomicU64,
}

impl Position for Pin {
    /// A promotion starts from the volume, so it does not depend on how far the server has followed.
    fn replayed(&self) -> Lsn {
        Lsn(self.durable.load(Relaxed))
    }

    fn read_point(&self) -> Lsn {
        self.at
    }

    fn pin(&self) -> Option<Lsn> {
        Some(self.at)
    }

    fn learn(&self, volume: &VolumeInfo) {
        *lock(&self.members.volume) = volume.clone();
    }
}

/// The volume as of a pin.
pub struct Pinned {
    pub pin: Arc<Pin>,
    /// No page has a higher LSN of InnoDB's.
    pub innodb_lsn: u64,
    pub storage: Arc<Storage>,
}

impl Pinned {
    /// Pins the newest durable point that the storage nodes know.
    pub fn now(host: &Host<'_>, heartbeat: &ReplicaHeartbeat<Pin>) -> anyhow::Result<Pinned> {
        let info = role::read(host, heartbeat.volume())?;
        let party = host.config.party(&info);
        let members = Arc::new(Members::new(party.clone(), info));
        let (at, innodb_lsn) = members.durable()?;
        let view = View::Pinned(at, Arc::clone(&members));
        let pin = Arc::new(Pin { at, members, durable: at.0.into() });
        heartbeat.report(Arc::<Pin>::clone(&pin));
        // Read again: the pin may lie in a group that was added meanwhile.
        let info = role::read(host, heartbeat.volume())?;
        pin.learn(&info);
        let storage = Storage::open(&info, view, party, Arc::clone(&host.stats))?;
        Ok(Pinned { pin, innodb_lsn, storage: Arc::new(storage) })
    }

    /// Recovery may finish such a statement and log it as the replica's own. The writer would not know that position,
    /// and the replica would have to rebase.
    pub fn has_ddl_under_way(&self) -> anyhow::Result<bool> {
        let log = lock(&self.storage.catalog).files.get(DDL_LOG).copied();
        let Some(log) = log else { return Ok(false) };
        let mut found = false;
        self.storage.scan(Key::Chunk(log, 0).onwards(), &mut |_, chunk| {
            found |= chunk.iter().step_by(DDL_BLOCK_BYTES).any(|kind| *kind == UNFINISHED);
            Ok(())
        })?;
        Ok(found)
    }
}
