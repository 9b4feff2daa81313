//! The durable point at which a replica starts.

use std::sync::Arc;

use compute::daemon::role;
use innodb::keys::Key;
use types::{Lsn, VolumeId};

use crate::catalog::lock;
use crate::heartbeat::Heartbeats;
use crate::host::Host;
use crate::storage::{Members, Storage, View};

/// The server's DDL log is a row of blocks, and the first byte of one says whether its statement is unfinished.
const DDL_LOG: &[u8] = b"ddl_recovery.log";
const DDL_BLOCK_BYTES: usize = 4096;
const UNFINISHED: u8 = 1;

/// The volume as of a pin.
pub struct Pinned {
    pub pin: Lsn,
    /// No page has a higher LSN of InnoDB's.
    pub innodb_lsn: u64,
    pub members: Arc<Members>,
    pub storage: Arc<Storage>,
}

impl Pinned {
    /// Pins the newest durable point that the storage nodes know.
    pub fn now(
        host: &Host<'_>,
        volume: VolumeId,
        heartbeats: &Heartbeats,
    ) -> anyhow::Result<Pinned> {
        let info = role::read(host, volume)?;
        let members = Arc::new(Members::new(host.party(&info), info));
        let (pin, innodb_lsn) = members.durable()?;
        heartbeats.set(|beat| (beat.reads_from, beat.replay_lsn) = (Some(pin), Some(pin)));
        // Read again: the pin may lie in a group that was added meanwhile.
        let info = role::read(host, volume)?;
        *lock(&members.volume) = info.clone();
        let view = View::Pinned(pin, Arc::clone(&members));
        let storage = Storage::open(&info, view, host.party(&info), Arc::clone(&host.stats))?;
        Ok(Pinned { pin, innodb_lsn, members, storage: Arc::new(storage) })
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
