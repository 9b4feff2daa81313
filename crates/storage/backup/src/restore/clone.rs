//! Makes a clone: a new volume on the same nodes, which shares the page files of its source.
//!
//! The nodes pause the source's flushes, a [`ClonePoint`] is chosen, and each member flushes up to it and links its
//! files. The clone is then opened like a restored volume, and gets the records after that point. Until then it is
//! called `NAME.cloning` (rule B11).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use registry::{Client, CreateSeeded, EngineVersion, VolumeInfo};
use types::{Lsn, NodeId, PageKey};
use wire::{Message, SegmentReport, SegmentSpec};

use super::Report;
use super::clone_point::ClonePoint;
use super::seed::{Nodes, party};
use super::target::{Filler, ask, check_name_is_free, finish};
use crate::engine::Engine;
use crate::source::LiveCluster;

/// How long a failover of the source is waited out; the nodes pause for twice as long.
const POINT_WITHIN: Duration = Duration::from_secs(15);
const RETRY_EVERY: Duration = Duration::from_millis(100);

/// A finished clone.
#[derive(Debug)]
#[non_exhaustive]
pub struct Cloned {
    /// The new volume.
    pub volume: VolumeInfo,
    /// End of the source's last record in it.
    pub end: Lsn,
    /// Nodes that could not take part. They copy their segments from peers instead.
    pub missing: BTreeSet<NodeId>,
}

/// Creates volume `name` with every commit of `source` that was acknowledged before the call. `settings` are the
/// pages of group 0 that [`Engine::restored_page`] changes.
///
/// # Errors
/// When the name is taken, or fewer than four members of a group can be cloned. The unfinished volume is deleted.
pub fn clone(
    control: &Client,
    source: &VolumeInfo,
    name: &str,
    hooks: (Engine, &[PageKey]),
    report: Report<'_>,
) -> anyhow::Result<Cloned> {
    create(control, source, (name, None), hooks, false, report)
}

/// The same for a clone that is only read: it keeps the source's log holds, and their log up to [`Cloned::end`].
///
/// # Errors
/// As [`clone`].
pub fn clone_with_holds(
    control: &Client,
    source: &VolumeInfo,
    name: &str,
    hooks: (Engine, &[PageKey]),
    report: Report<'_>,
) -> anyhow::Result<Cloned> {
    create(control, source, (name, None), hooks, true, report)
}

/// [`clone`] for a volume that is recorded with this engine version, which must be able to open the source's pages.
///
/// # Errors
/// As [`clone`].
pub fn clone_as(
    control: &Client,
    source: &VolumeInfo,
    (name, version): (&str, &EngineVersion),
    hooks: (Engine, &[PageKey]),
    report: Report<'_>,
) -> anyhow::Result<Cloned> {
    create(control, source, (name, Some(version)), hooks, false, report)
}

fn create(
    control: &Client,
    source: &VolumeInfo,
    (name, version): (&str, Option<&EngineVersion>),
    (engine, settings): (Engine, &[PageKey]),
    keeps_holds: bool,
    report: Report<'_>,
) -> anyhow::Result<Cloned> {
    check_name_is_free(control, name)?;
    ensure!(
        source.initialized,
        "volume {} has no database yet; start its writer first",
        source.name
    );
    let nodes = Nodes::connect(source, &Message::PauseFlushes { volume: source.id }, report)?;
    nodes.check_quorum(source)?;
    let point = find_point(control, source, &nodes, keeps_holds, report)?;
    let request = CreateSeeded {
        name: name.to_owned(),
        source: Some(source.id),
        groups: u32::try_from(point.complete_to.len())?,
        group_bytes: source.group_bytes,
        limit_bytes: source.limit_bytes,
        engine: version.unwrap_or(&point.source.engine).clone(),
    };
    let volume = ask("create the volume", || control.create_seeded(&request))?;
    let end = point.tail.last().map_or(point.at, |record| record.span).end;
    let mut missing = BTreeSet::new();
    let request = |spec: SegmentSpec| Message::SeedClone {
        complete_to: point.complete_to.get(spec.group().0 as usize).copied().unwrap_or(Lsn::MAX),
        spec,
        source: source.id,
        at: point.at,
        epoch: point.epoch,
        watermark: point.watermark,
    };
    let epoch = nodes.seed(&volume, &request, report).and_then(|unseeded| {
        missing = unseeded.into_keys().collect();
        report("opening the clone", 0, 1)?;
        let mut filler = Filler::open(control, &volume, point.at)?;
        point.tail.iter().try_for_each(|record| filler.write(record.clone(), point.watermark))?;
        filler.detach((engine, settings), point.watermark, keeps_holds)
    });
    Ok(Cloned { volume: finish(control, &volume, epoch)?, end, missing })
}

fn find_point(
    control: &Client,
    source: &VolumeInfo,
    nodes: &Nodes,
    keeps_holds: bool,
    report: Report<'_>,
) -> anyhow::Result<ClonePoint> {
    let mut paused: Vec<SegmentReport> = Vec::new();
    for answer in nodes.answers() {
        if let Message::Segments(segments) = answer {
            paused.extend(segments.iter().map(|(_, report)| report.clone()));
        }
    }
    let begun = Instant::now();
    loop {
        let cluster = LiveCluster::new(control.clone(), party(source), source.id);
        match ClonePoint::find_keeping(nodes.answering(cluster), &paused, keeps_holds) {
            Err(_) if begun.elapsed() < POINT_WITHIN => report("waiting for the source", 0, 1)?,
            found => return found.with_context(|| format!("cannot clone volume {}", source.name)),
        }
        std::thread::sleep(RETRY_EVERY);
    }
}
