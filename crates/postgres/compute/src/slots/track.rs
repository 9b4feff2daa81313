//! Keeps the volume's holds equal to the writer's `pg_replslot`, and reports on them.
//!
//! - D60: a slot's state is stored with the first record that the daemon reads after PostgreSQL has saved it. PostgreSQL
//!   saves a slot before it vacuums or removes anything that the old state needed, so at every position of the log
//!   the stored state is one that can be decoded from.
//!
//! Every update reads the whole directory, so a daemon that starts beside a running server catches up the same way.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use daemon::SlotMetrics;
use pgwal::slot::{SlotFile, is_slot_name, snapshot_name, snapshot_position};
use types::Lsn;

use crate::ingest::state::Shared;
use crate::slots::files::{is_standby, names, read, remove_staged};
use crate::slots::stored::{self, StoredSlot, hold_name, persistent, slot_holds};

const REPORT_EVERY: Duration = Duration::from_millis(250);

/// Follows one writer's `pg_replslot`.
#[derive(Debug)]
pub(super) struct Tracker {
    pgdata: PathBuf,
    shared: Arc<Shared>,
    segment_size: u32,
    /// Held from reading the directory to changing the holds, so that an older state never replaces a newer one.
    updating: Mutex<()>,
}

impl Tracker {
    pub(super) fn new(pgdata: PathBuf, shared: Arc<Shared>, segment_size: u32) -> Tracker {
        Tracker { pgdata, shared, segment_size, updating: Mutex::new(()) }
    }

    /// Has the next record store the slots as they are on disk. Must run once before any WAL is read.
    pub(super) fn update(&self) -> anyhow::Result<()> {
        let _updating = self.updating.lock().unwrap_or_else(PoisonError::into_inner);
        if is_standby(&self.pgdata)? {
            return Ok(()); // it has not loaded the volume's slots yet
        }
        remove_staged(&self.pgdata)?;
        let mut slots = Vec::new();
        for name in names(&self.pgdata.join("pg_replslot"))? {
            slots.extend(self.read_slot(&name)?);
        }
        let oversized = stored::shed_snapshots(&mut slots);
        let mut router = self.shared.router_mut();
        let holds = &mut router.catalog.holds;
        let is_gone = |name: &&str| slots.iter().all(|slot| slot.file.name() != *name);
        let gone = slot_holds(holds).map(|(name, _)| name).filter(is_gone).map(hold_name);
        for name in gone.collect::<Vec<_>>() {
            holds.remove(&name);
        }
        for slot in &slots {
            let name = hold_name(slot.file.name());
            let before = holds.get(&name).and_then(|hold| hold.from);
            if before.is_some() && oversized.iter().any(|name| name == slot.file.name()) {
                tracing::warn!(
                    slot = slot.file.name(),
                    "the snapshot of this replication slot is too large for the volume; a failover loses the slot \
                     until its consumer has advanced"
                );
            } else if before.is_some() && slot.file.is_invalidated() {
                tracing::error!(
                    slot = slot.file.name(),
                    "replication slot is lost and its log released; drop it and resynchronize its consumer"
                );
            }
            holds.put(&name, slot.hold(before.unwrap_or(holds.end()), self.segment_size));
        }
        Ok(())
    }

    /// The slot in a directory of `pg_replslot`, if the volume is to store it. Temporary logical slots are stored too,
    /// because a persistent slot can be copied from one.
    fn read_slot(&self, name: &str) -> anyhow::Result<Option<StoredSlot>> {
        let path = self.pgdata.join("pg_replslot").join(name).join("state");
        let content = if is_slot_name(name) { read(&path)? } else { None };
        let Some(content) = content else { return Ok(None) };
        let file = SlotFile::decode_any(&content).with_context(|| path.display().to_string())?;
        if !file.is_logical() {
            return Ok(file.is_persistent().then_some(StoredSlot { file, snapshot: None }));
        }
        // The slot may have moved on in memory, and a checkpoint may have removed the snapshot of its saved state.
        let known = self.shared.router().catalog.holds.get(&hold_name(name)).map(StoredSlot::of);
        let known =
            known.and_then(Result::ok).filter(|known| known.file.restart() == file.restart());
        let snapshot = match known.and_then(|known| known.snapshot) {
            Some(snapshot) => Some(snapshot),
            None => self.first_snapshot(&file)?,
        };
        Ok(Some(StoredSlot { file, snapshot }))
    }

    /// The first snapshot that a decoder meets before it has to send anything. A new slot has none.
    fn first_snapshot(&self, file: &SlotFile) -> anyhow::Result<Option<(Lsn, Bytes)>> {
        let Some(restart) = file.restart() else { return Ok(None) };
        let directory = self.pgdata.join("pg_logical/snapshots");
        let names = names(&directory)?;
        let positions = names.iter().filter_map(|name| snapshot_position(name));
        let first = positions.filter(|at| (restart..=file.confirmed()).contains(at)).min();
        let Some(first) = first else { return Ok(None) };
        Ok(read(&directory.join(snapshot_name(first)))?.map(|content| (first, content)))
    }

    /// Updates the metrics while the tracker lives, and warns of slots that a failover would lose.
    pub(super) fn report(tracker: &Weak<Tracker>, metrics: &SlotMetrics) {
        let mut warned = BTreeSet::new();
        let holds = |tracker: Arc<Tracker>| tracker.shared.router().catalog.holds.clone();
        while let Some(holds) = tracker.upgrade().map(holds) {
            let (mut count, mut lost, mut unprotected) = (0, 0, BTreeSet::new());
            for (slot, from) in persistent(&holds) {
                count += 1;
                lost += i64::from(slot.file.is_invalidated());
                if from.is_some_and(|from| !holds.covers(from)) {
                    unprotected.insert(slot.file.name().to_owned());
                }
            }
            for slot in unprotected.difference(&warned) {
                tracing::warn!(
                    slot,
                    held_from = %holds.floor().unwrap_or(holds.end()),
                    "the volume does not hold all the log of this replication slot; a failover loses the slot \
                     until its consumer has advanced"
                );
            }
            metrics.set([count, lost, unprotected.len() as i64, holds.held_bytes().cast_signed()]);
            warned = unprotected;
            std::thread::sleep(REPORT_EVERY);
        }
        metrics.set([0; 4]);
    }
}
