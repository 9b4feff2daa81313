//! Carries logical replication slots over, provided that they have delivered every change (rule M9).

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use compute::upgrade::{Inheritance, live_slot};
use pgwal::slot::{SlotFile, snapshot_name, snapshot_position};
use registry::{Client, InstanceState, VolumeInfo};

use super::pg_upgrade::{Cluster, literal};
use crate::checks;
use crate::context::Context;
use crate::export::snapshot::Snapshot;
use crate::workspace::list;

/// How long a connected consumer gets to confirm what was committed before the check. Most report every 10 seconds.
const CONFIRMS_WITHIN: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(500);

/// A volume's slots.
pub(super) struct Slots {
    kept: Vec<SlotFile>,
    /// The names of the others.
    pub dropped: Vec<String>,
}

impl Slots {
    pub fn of(context: &Context, snapshot: &Snapshot<'_>) -> Slots {
        let is_kept =
            |slot: &SlotFile| slot.is_logical() && !slot.is_invalidated() && !context.drops_slots;
        let (kept, dropped): (Vec<_>, Vec<_>) = snapshot.slots().into_iter().partition(is_kept);
        Slots { kept, dropped: dropped.iter().map(|slot| slot.name().to_owned()).collect() }
    }

    pub fn kept(&self) -> Vec<String> {
        self.kept.iter().map(|slot| slot.name().to_owned()).collect()
    }

    pub fn warn(&self, context: &Context) {
        let what = if context.drops_slots {
            "these replication slots will be dropped"
        } else {
            "these replication slots are physical or lost, and will be dropped"
        };
        checks::warn(context, what, &self.dropped);
    }

    /// Fails unless each slot has delivered the changes in the snapshot. The writer of `running`, if it has one, is asked
    /// how far they are now.
    pub fn check(
        &self,
        context: &Context,
        snapshot: &Snapshot<'_>,
        running: Option<&VolumeInfo>,
    ) -> anyhow::Result<()> {
        let running = running.filter(|_| !self.kept.is_empty());
        let relay = running.map(|volume| writer_relay(context, volume)).transpose()?.flatten();
        let (deadline, mut behind) = (Instant::now() + CONFIRMS_WITHIN, Vec::new());
        for slot in &self.kept {
            if !catches_up(context, snapshot, slot, relay.as_deref(), deadline)? {
                behind.push(slot.name());
            }
        }
        let (slots, them) = match behind.as_slice() {
            [] => return Ok(()),
            [one] => (format!("slot {one} has"), "it"),
            all => (format!("slots {} have", all.join(", ")), "them"),
        };
        bail!(
            "replication {slots} changes that no consumer has confirmed, and that an upgrade would lose; keep the consumers \
             connected and caught up, or drop {them}, or drop all slots with --drop-slots"
        )
    }

    /// The settings that a server needs to create them.
    pub fn settings(&self, origins: usize) -> String {
        if self.kept.is_empty() {
            return String::new();
        }
        format!("wal_level = logical\nmax_replication_slots = {}\n", self.kept.len() + origins + 10)
    }

    /// Has the new version create them. No transaction may write to the cluster afterwards.
    pub fn create(&self, new: &Cluster<'_>, inheritance: &mut Inheritance) -> anyhow::Result<()> {
        if self.kept.is_empty() {
            return Ok(());
        }
        // `pg_upgrade` preserves the databases' object ids.
        let databases =
            new.query("template0", "SELECT oid::text, datname::text, '', '' FROM pg_database")?;
        let mut last = None;
        for slot in &self.kept {
            let (name, plugin) = (slot.name(), slot.plugin());
            let found = databases.iter().find(|[oid, ..]| *oid == slot.database().to_string());
            let [_, database, ..] =
                found.with_context(|| format!("replication slot {name} has no database"))?;
            let statement = format!(
                "SELECT pg_catalog.pg_create_logical_replication_slot('{name}', {}::pg_catalog.name, false, {}, {})",
                literal(plugin),
                slot.is_two_phase(),
                slot.is_for_failover()
            );
            new.execute(database, &statement).with_context(|| {
                format!(
                    "cannot carry replication slot {name} over; install its plugin {plugin} for PostgreSQL {}, or drop it",
                    new.programs.version
                )
            })?;
            last = Some((name, database));
        }
        if let Some((name, database)) = last {
            // A decoder saves its snapshot as it passes the shutdown checkpoint of the last session.
            new.execute(database, &format!("SELECT pg_catalog.pg_replication_slot_advance('{name}', pg_catalog.pg_current_wal_lsn())"))?;
        }
        let file = |slot: &SlotFile| {
            let state = fs::read(new.pgdata.join("pg_replslot").join(slot.name()).join("state"))?;
            anyhow::Ok(SlotFile::decode_any(&state)?)
        };
        let files = self.kept.iter().map(file).collect::<Result<_, _>>();
        inheritance.set_slots(files.context("cannot read the new slots")?, newest_snapshot(new)?);
        Ok(())
    }
}

fn newest_snapshot(new: &Cluster<'_>) -> anyhow::Result<Bytes> {
    let directory = new.pgdata.join("pg_logical/snapshots");
    let newest = list(&directory)?.iter().filter_map(|name| snapshot_position(name)).max();
    let newest = newest.context("PostgreSQL has saved no snapshot for the new slots")?;
    Ok(fs::read(directory.join(snapshot_name(newest)))?.into())
}

/// The relay address of the volume's writer, if one is ready.
pub(super) fn writer_relay(
    context: &Context,
    volume: &VolumeInfo,
) -> anyhow::Result<Option<String>> {
    let writer = context.read(|control| control.volume(volume.id))?.writer;
    let mut beats =
        context.read(Client::status)?.instances.into_iter().map(|known| known.heartbeat);
    let found = beats.find(|beat| {
        beat.volume == volume.id
            && writer.as_ref() == Some(&beat.name)
            && beat.state() == InstanceState::Ready
    });
    Ok(found.map(|beat| beat.relay))
}

/// Whether the slot has delivered everything in the snapshot, or does so by the deadline.
fn catches_up(
    context: &Context,
    snapshot: &Snapshot<'_>,
    slot: &SlotFile,
    relay: Option<&str>,
    deadline: Instant,
) -> anyhow::Result<bool> {
    let name = slot.name();
    let ask = || {
        let warn = |error: &anyhow::Error| {
            context.say(&format!(
                "warning: cannot ask the writer about slot {name}, so its position at the last checkpoint counts: {error:#}"
            ));
        };
        live_slot(relay?, name).inspect_err(warn).ok()
    };
    let mut live = ask();
    loop {
        let confirmed =
            slot.confirmed().max(live.as_ref().map(|live| live.confirmed).unwrap_or_default());
        let change = snapshot.undelivered_change(slot, confirmed).with_context(|| {
            format!("cannot tell whether replication slot {name} has delivered everything; let its consumer catch up, or use --drop-slots")
        })?;
        let Some(change) = change else { return Ok(true) };
        loop {
            match &live {
                Some(live) if live.confirmed > change => break,
                Some(live) if live.is_active && Instant::now() < deadline => {}
                _ => return Ok(false),
            }
            context.progress(|| format!("waiting for the consumer of slot {name} to catch up"))?;
            std::thread::sleep(POLL_EVERY);
            live = ask();
        }
    }
}
