//! A replication slot as a log hold. Pure.
//!
//! The hold is named `slot/<name>`. Its state is the slot's file, then, if decoding restarts from a snapshot, that
//! snapshot's position (8 bytes, little-endian) and file.

use anyhow::ensure;
use bytes::{Buf as _, Bytes};
use pgwal::layout::segment_start;
use pgwal::slot::SlotFile;
use protocol::{Hold, Holds, Record};
use types::{Lsn, Span};
use wire::Change;

const PREFIX: &str = "slot/";

/// The volume keeps at most this much log for a slot, whatever `max_slot_wal_keep_size` allows.
const LIMIT_BYTES: u64 = 64 << 30;

/// The snapshots of all slots together, which may be stored by one record. Each has four bytes for every
/// (sub)transaction that has changed the catalog.
const SNAPSHOTS_BYTES_MAX: usize = 16 << 20;

/// A slot and what it needs besides the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoredSlot {
    pub(super) file: SlotFile,
    /// Without it a decoder would skip the transactions that commit before it has built another.
    pub(super) snapshot: Option<(Lsn, Bytes)>,
}

pub(super) fn hold_name(slot: &str) -> String {
    format!("{PREFIX}{slot}")
}

/// The names of the slots among a volume's holds, and their holds.
pub(super) fn slot_holds(holds: &Holds) -> impl Iterator<Item = (&str, &Hold)> {
    holds.iter().filter_map(|(name, hold)| Some((name.strip_prefix(PREFIX)?, hold)))
}

/// The slots that outlive their server, each with the position from which it needs log.
pub(super) fn persistent(holds: &Holds) -> impl Iterator<Item = (StoredSlot, Option<Lsn>)> {
    let slots =
        slot_holds(holds).filter_map(|(_, hold)| Some((StoredSlot::of(hold).ok()?, hold.from)));
    slots.filter(|(slot, _)| slot.file.is_persistent())
}

/// Has the slots with the largest snapshots stored as lost, until the rest fit into a record. Returns their names.
pub(super) fn shed_snapshots(slots: &mut [StoredSlot]) -> Vec<String> {
    let bytes = |slot: &StoredSlot| slot.snapshot.as_ref().map_or(0, |(_, content)| content.len());
    let mut names = Vec::new();
    while slots.iter().map(bytes).sum::<usize>() > SNAPSHOTS_BYTES_MAX
        && let Some(largest) = slots.iter_mut().max_by_key(|slot| bytes(slot))
    {
        largest.snapshot = None;
        largest.file.invalidate();
        names.push(largest.file.name().to_owned());
    }
    names
}

/// The files of those slots.
pub(crate) fn persistent_files(holds: &Holds) -> Vec<SlotFile> {
    persistent(holds).map(|(slot, _)| slot.file).collect()
}

/// The changes that store logical slots in a volume whose log begins at `start`, with a shutdown checkpoint. There a
/// decoder loads `snapshot`, so it misses no transaction.
pub(crate) fn starting_at(files: &[SlotFile], snapshot: &Bytes, start: Lsn) -> Vec<Change> {
    let span = Span { start, end: start };
    let mut record = Record { span, prev: Lsn::ZERO, parts: Vec::new() };
    let mut holds = Holds::default();
    holds.append(&mut record); // nothing before `start` is held
    for mut file in files.iter().cloned() {
        file.move_to(start);
        let slot = StoredSlot { file, snapshot: Some((start, snapshot.clone())) };
        // The segment size matters only to a physical slot.
        holds.put(&hold_name(slot.file.name()), slot.hold(start, 1));
    }
    holds.append(&mut record);
    record.parts.into_iter().flat_map(|(_, changes, _)| changes).collect()
}

impl StoredSlot {
    pub(super) fn of(hold: &Hold) -> anyhow::Result<StoredSlot> {
        let mut rest = hold.state.clone();
        ensure!(rest.len() >= SlotFile::SIZE, "its state is cut short");
        let file = SlotFile::decode_any(&rest.split_to(SlotFile::SIZE))?;
        let snapshot = rest.try_get_u64_le().ok().map(|position| (Lsn(position), rest));
        Ok(StoredSlot { file, snapshot })
    }

    /// The slot's hold. `created` is a position no later than the slot's creation.
    pub(super) fn hold(&self, created: Lsn, segment_size: u32) -> Hold {
        let from = match (self.file.restart(), self.file.is_logical()) {
            (Some(restart), true) => Some(restart),
            // Physical consumers read whole segments.
            (Some(restart), false) => Some(segment_start(restart, segment_size)),
            // It is about to reserve the log from the insert position on, and says so only afterwards.
            (None, true) if !self.file.is_invalidated() => Some(created),
            (None, _) => None,
        };
        let mut state = self.file.bytes().to_vec();
        if let Some((position, content)) = &self.snapshot {
            state.extend_from_slice(&position.0.to_le_bytes());
            state.extend_from_slice(content);
        }
        Hold { from, limit_bytes: LIMIT_BYTES, state: state.into() }
    }
}
