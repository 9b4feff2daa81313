//! Reads the catalog from the storage nodes, outside the page cache's path.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use link::Party;
use pgwal::keys::{Key, Slru, catalog_range};
use registry::VolumeInfo;
use types::{GroupId, Lsn, NodeId, SegmentId};
use volume::{NodeReader, ReadAt, Standings};
use wire::{Message, SegmentReport, Speaker};

use crate::catalog::mirror::{Catalog, file};

/// The most that a checkpoint record takes of the log, with a page header in it.
const CHECKPOINT_BYTES: u64 = 160;
/// How long to wait for the nodes to learn that their log is durable. After a writer's crash, only an opening tells them.
const ANNOUNCED_WITHIN: Duration = Duration::from_secs(2);
const POLL_EVERY: Duration = Duration::from_millis(50);

/// A [`NodeReader`] that knows PostgreSQL's keys.
#[derive(Debug)]
pub struct PageReader(pub(crate) NodeReader);

impl PageReader {
    /// A reader that knows where the nodes are.
    #[must_use]
    pub fn new(party: Party, addresses: BTreeMap<NodeId, String>) -> PageReader {
        PageReader(NodeReader::new(party, addresses))
    }

    /// [`NodeReader::ask`].
    ///
    /// # Errors
    /// When no member answers.
    pub fn ask(&mut self, readers: &[NodeId], message: &Message) -> anyhow::Result<Message> {
        self.0.ask(readers, message)
    }

    /// [`NodeReader::ask_one`].
    ///
    /// # Errors
    /// When the member does not answer, or refuses.
    pub fn ask_one(&mut self, node: NodeId, message: &Message) -> anyhow::Result<Message> {
        self.0.ask_one(node, message)
    }

    /// Reads the whole catalog, entry by entry with its version, in key order.
    ///
    /// # Errors
    /// When no member can serve it, or `take` fails.
    pub fn scan_catalog(
        &mut self,
        at: &ReadAt,
        take: &mut dyn FnMut(Key, Lsn, Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let scanned = self.0.scan(at, catalog_range(), &mut |key, version, content| {
            let decoded = Key::decode(&key)
                .with_context(|| format!("the catalog has an entry {key} of no known kind"))?;
            take(decoded, version, content)
        });
        scanned.context("cannot read the catalog")
    }
}

/// Reads the catalog into an empty one, as of a position. SLRU pages go to `slru`, the server's counters
/// come back beside it.
///
/// # Errors
/// When no node can serve it, or an entry is damaged.
pub fn read_catalog(
    reader: &mut PageReader,
    at: &ReadAt,
    mut catalog: Catalog,
    slru: &mut dyn FnMut(Slru, u32, &Bytes) -> anyhow::Result<()>,
) -> anyhow::Result<(Catalog, Option<redo::State>)> {
    let mut state = None;
    reader.scan_catalog(at, &mut |key, _version, content| {
        match key {
            Key::State => {
                let decoded = redo::State::decode(&content)
                    .map_err(|fault| anyhow::anyhow!("the server's counters: {fault}"))?;
                state = Some(decoded);
            }
            Key::Slru(area, page) => slru(area, page, &content)?,
            _ => catalog.load(key, &content)?,
        }
        Ok(())
    })?;
    catalog.loaded();
    Ok((catalog, state))
}

/// The report of an up-to-date member of group 0, and where to read as of its durable point.
pub(crate) fn durable_point(
    party: Party,
    volume: &VolumeInfo,
    reader: &mut PageReader,
) -> anyhow::Result<(SegmentReport, ReadAt)> {
    let segment = SegmentId { volume: volume.id, group: GroupId(0) };
    let group = volume.groups.first().context("the volume has no group yet")?;
    let members: Vec<_> = group.members.iter().map(|of| (of.node, of.address.clone())).collect();
    let standings = Standings::new(party);
    let standing = |at| standings.of(segment, &members, at, || at).map_err(|why| anyhow!(why));
    let readers = standing(Lsn::ZERO)?.readers;
    let Message::Report { report, .. } = reader.ask(&readers, &Message::AskStanding { segment })?
    else {
        bail!("unexpected reply to a request for a segment's position");
    };
    ensure!(report.vdl.end > Lsn::ZERO, "the storage nodes know no durable point yet");
    let found = standing(report.vdl.end)?;
    let (read_point, complete_to) = (report.vdl.end, found.complete_to);
    Ok((report, ReadAt { segment, read_point, complete_to, readers: found.readers }))
}

/// A [`durable_point`] that includes what a running writer has acknowledged so far, which it tells the nodes only later.
/// If it does not in time, this is the last point that they know.
pub(crate) fn current_point(
    volume: &VolumeInfo,
    reader: &mut PageReader,
) -> anyhow::Result<(SegmentReport, ReadAt)> {
    let (mut report, mut at) = durable_point(observer(volume), volume, reader)?;
    let (stored, began) = (at.complete_to, Instant::now());
    while at.read_point < stored && began.elapsed() < ANNOUNCED_WITHIN {
        std::thread::sleep(POLL_EVERY);
        (report, at) = durable_point(observer(volume), volume, reader)?;
    }
    Ok((report, at))
}

pub(crate) fn observer(volume: &VolumeInfo) -> Party {
    let (cluster, from) = (volume.cluster, Speaker::Control);
    Party { cluster, from, az: None, az_latency: Duration::ZERO }
}

/// Whether the record that ends at `end` is a shutdown checkpoint, the only kind that is its own redo point.
#[must_use]
pub fn ends_with_shutdown(state: &redo::State, end: Lsn) -> bool {
    let at = state.last_checkpoint;
    state.checkpoint.redo == at && end.0 <= at.0 + CHECKPOINT_BYTES
}

/// Whether a sealed volume [`ends_with_shutdown`].
///
/// # Errors
/// When too few nodes answer.
pub fn was_shut_down(volume: &VolumeInfo) -> anyhow::Result<bool> {
    let mut reader = PageReader::new(observer(volume), volume::addresses(volume));
    let (_, at) = durable_point(observer(volume), volume, &mut reader)?;
    let mut is_clean = false;
    reader.0.scan(&at, (Key::State.encode(), Key::File(0).encode()), &mut |key, _, content| {
        if key == Key::State.encode() {
            let state = redo::State::decode(&content)
                .map_err(|fault| anyhow!("the server's counters: {fault}"))?;
            is_clean = ends_with_shutdown(&state, at.read_point);
        }
        Ok(())
    })?;
    Ok(is_clean)
}

/// A catalog with only the files that make up the volume's settings. It needs no writer, and disturbs none.
///
/// # Errors
/// When too few nodes answer.
pub fn read_settings(volume: &VolumeInfo) -> anyhow::Result<Catalog> {
    let mut reader = PageReader::new(observer(volume), volume::addresses(volume));
    let files = (Key::File(file::PG_VERSION).encode(), Key::File(file::PARAMETERS + 1).encode());
    let mut read = || -> anyhow::Result<Catalog> {
        let (_, at) = current_point(volume, &mut reader)?;
        let mut catalog = Catalog::new(volume.group_bytes, [GroupId(0)]);
        reader.0.scan(&at, files, &mut |key, _, content| {
            Key::decode(&key).map_or(Ok(()), |key| Ok(catalog.load(key, &content)?))
        })?;
        Ok(catalog)
    };
    // Nothing holds the read point, so a busy volume may pass it.
    let catalog = read().or_else(|_| read());
    catalog.with_context(|| format!("cannot read the settings of volume {}", volume.name))
}
