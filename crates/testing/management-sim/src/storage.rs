//! A model of the storage nodes. A volume is an epoch and a list of commits, which the storage simulator justifies.

use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::backups::{ClusterBackup, DeletedBackup};
use admin::operation::Point;
use anyhow::ensure;
use control::{Caretaker, Desk, Nodes};
use migrate::upgrade::CopyModel;
use registry::{
    Client, CreateVolume, DeleteVolume, EngineVersion, FinishRestore, MasterUser, MetadataSummary,
    NameSuffix, NodeHeartbeat, NodeRegistration, NodeReport, OpenVolume, RESTORE_WRITER,
    RESTORING_SUFFIX, SegmentUse, VolumeDescription, VolumeInfo, WithEngine, WriterHeard,
};
use runtime::Age as _;
use runtime::simulation::{self, Process};
use types::{ClusterId, Incarnation, Lsn, MembershipEpoch, NodeId, SegmentId, VolumeId};

use crate::region::Region;
use crate::trace::require;
use crate::world::{STORAGE_HOST, engines, own_process, reaches, sleep_ms, world};

const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);

/// What a database holds: one table with a serial key, and what a blue/green deployment adds.
#[derive(Clone, Debug, Default)]
pub struct Data {
    /// Each commit has inserted one row, with its key and the commit's number.
    pub rows: Vec<(u64, u64)>,
    /// The last value that the key's sequence has given out.
    pub sequence: u64,
    /// Whether `ALTER SYSTEM` has made the server refuse its clients' commits, as green's does.
    pub is_read_only: bool,
    /// The deployment that has a replication slot here, by the part of its id that its way back shares.
    pub slot: Option<u32>,
    pub subscription: Option<Subscription>,
}

#[derive(Clone, Copy, Debug)]
pub struct Subscription {
    pub blue: VolumeId,
    pub is_enabled: bool,
}

#[derive(Debug, Default)]
pub struct Volume {
    /// The nodes take writes only in this epoch.
    pub sealed: u64,
    pub data: Data,
    /// The daemon of that epoch, and when the nodes last heard it.
    pub writer: Option<(Process, Instant)>,
    /// Whether any daemon has had it open.
    pub has_had_writer: bool,
}

/// Fences all earlier epochs. Returns false if a later one has come first.
pub fn seal(volume: VolumeId, epoch: u64) -> bool {
    let mut world = world();
    let stored = world.volumes.entry(volume).or_default();
    require(stored.sealed != epoch, "one-writer-per-epoch", || {
        format!("epoch {epoch} of volume {volume} was opened twice")
    });
    if stored.sealed < epoch {
        (stored.sealed, stored.writer) = (epoch, None);
    }
    stored.sealed == epoch
}

/// One exchange of the calling writer with the nodes: `None` without an answer, or else whether its epoch is still the newest.
pub fn confirm(volume: VolumeId, epoch: u64) -> Option<bool> {
    reaches(STORAGE_HOST).then(|| {
        let mut world = world();
        let stored = world.volumes.entry(volume).or_default();
        if stored.sealed == epoch {
            stored.writer = Some((own_process(), runtime::now()));
            stored.has_had_writer = true;
        }
        stored.sealed == epoch
    })
}

fn writers(region: Region) -> Vec<WriterHeard> {
    let world = world();
    let heard = world.volumes.iter().filter_map(|(id, volume)| {
        let (daemon, heard) =
            volume.writer.filter(|(daemon, _)| Region::of_host(&daemon.host()) == region)?;
        Some(WriterHeard {
            volume: *id,
            epoch: volume.sealed,
            heard_ms_ago: heard.age().as_millis() as u64,
            connected: daemon.is_alive(),
        })
    });
    heard.collect()
}

fn segments_of(own: &NodeRegistration) -> Vec<SegmentUse> {
    let describe =
        |&(cluster, node, SegmentId { volume, group }): &(ClusterId, NodeId, SegmentId)| {
            let held =
                SegmentUse { volume, group: group.0, file_bytes: 0, log_bytes: 0, full: true };
            (Some(cluster) == own.cluster && node == own.name).then_some(held)
        };
    world().segments.iter().filter_map(describe).collect()
}

fn send_heartbeats(name: &str, region: Region) {
    let control = region.control();
    let mut report = NodeRegistration {
        name: name.parse().expect("a node's name"),
        az: name[..1].parse().expect("a zone's name"),
        // Without a port, nothing can connect to it by mistake.
        address: name.to_owned(),
        http: None,
        incarnation: Incarnation(1),
        cluster: None,
        pid: runtime::process::id(),
        log_life: None,
        holds: None,
        disk_full: false,
        news: None,
        writers: Vec::new(),
        listens: true,
    };
    loop {
        sleep_ms(0..100);
        report.writers = writers(region);
        report.holds = Some(segments_of(&report));
        let summary = Some(MetadataSummary::default());
        let heartbeat = NodeHeartbeat { node: report.clone(), summary, encryption: None };
        if let Ok(answer) = control
            .report_node(&NodeReport::new(heartbeat, engines()))
            .map(|answer| answer.registered)
        {
            (report.cluster, report.news) = (Some(answer.cluster), Some(answer.news));
            runtime::sleep(HEARTBEAT_EVERY - Duration::from_millis(100));
        }
    }
}

/// Has front ends use this model for restores, clones and upgrades.
pub fn install() {
    simulation::install(Arc::new(Storage) as Arc<dyn admin::Overrides>);
    let upgrade: CopyModel = Arc::new(|context, old, to| {
        let name = format!("{}{}", old.name, NameSuffix::Upgrading);
        if let Some(left) = context.control.volume_named(&name)? {
            context.discard(left.id)?;
        }
        let engine = EngineVersion::new(&EngineVersion::default().name, &to.to_string());
        copy_as(&context.control, (old.id, engine), usize::MAX, &name).map(|(volume, _)| volume)
    });
    simulation::install(upgrade);
}

pub fn start_nodes(region: Region) {
    let nodes = Process::new("nodes", STORAGE_HOST);
    for name in NODES {
        nodes.spawn(move || send_heartbeats(name, region));
    }
}

pub struct Storage;

fn call_nodes() -> Result<(), String> {
    sleep_ms(1..20);
    if reaches(STORAGE_HOST) { Ok(()) } else { Err("no route to the node".to_owned()) }
}

impl Nodes for Storage {
    fn create(
        &self,
        cluster: ClusterId,
        (node, _): (NodeId, &str),
        _: Duration,
        spec: wire::SegmentSpec,
    ) -> Result<Incarnation, String> {
        call_nodes()?;
        world().segments.insert((cluster, node, spec.segment));
        Ok(Incarnation(1))
    }

    fn forget(
        &self,
        cluster: ClusterId,
        (node, _): (NodeId, &str),
        _: Duration,
        segment: SegmentId,
        _: MembershipEpoch,
    ) -> Result<(), String> {
        call_nodes()?;
        world().segments.remove(&(cluster, node, segment));
        Ok(())
    }

    fn describe(
        &self,
        _: ClusterId,
        _: (NodeId, &str),
        _: Duration,
        _: &VolumeDescription,
    ) -> Result<(), String> {
        call_nodes()
    }
}

impl Caretaker for Storage {
    fn tend(&self, volume: &VolumeInfo, desk: &dyn Desk) -> anyhow::Result<()> {
        let epoch = desk.raise(Some(volume.epoch))?.epoch;
        while call_nodes().is_err() {
            ensure!(!desk.is_over(), "the nodes do not answer");
            sleep_ms(100..200);
        }
        ensure!(seal(volume.id, epoch), "a newer epoch has been opened");
        desk.hand_over(epoch, &[]).map(drop)
    }
}

/// Makes a volume with the first `rows_max` commits of another. As in a real restore, it gets its name only at the end.
fn copy(
    control: &Client,
    source: VolumeId,
    rows_max: usize,
    name: &str,
) -> anyhow::Result<(VolumeInfo, Lsn)> {
    copy_as(control, (source, control.volume_with_engine(source)?.engine), rows_max, name)
}

fn copy_as(
    control: &Client,
    (source, engine): (VolumeId, EngineVersion),
    rows_max: usize,
    name: &str,
) -> anyhow::Result<(VolumeInfo, Lsn)> {
    let unfinished = format!("{name}{RESTORING_SUFFIX}");
    if let Some(left) = control.volume_named(&unfinished)? {
        control.delete_volume(left.id, &DeleteVolume { force: true })?;
    }
    let volume = CreateVolume { name: unfinished, group_bytes: None, limit_bytes: None };
    let volume = control.create_volume_with_engine(&WithEngine { volume, engine })?.volume.id;
    let epoch = control
        .open_volume(
            volume,
            &OpenVolume { instance: RESTORE_WRITER.to_owned(), expected_epoch: None },
        )?
        .epoch;
    ensure!(seal(volume, epoch), "another process has opened the copy");
    let mut data = world().volumes.entry(source).or_default().data.clone();
    data.rows.truncate(rows_max);
    data.slot = None;
    let end = Lsn(data.rows.len() as u64);
    world().volumes.entry(volume).or_default().data = data;
    sleep_ms(100..3_000);
    Ok((control.finish_restore(volume, &FinishRestore { epoch })?, end))
}

impl admin::Overrides for Storage {
    fn master_user(
        &self,
        _: &EngineVersion,
        name: &str,
        password: &str,
    ) -> anyhow::Result<MasterUser> {
        Ok(MasterUser { name: name.to_owned(), verifier: password.to_owned() })
    }

    fn restore(
        &self,
        control: &Client,
        source: VolumeId,
        point: &Point,
        name: &str,
    ) -> anyhow::Result<VolumeInfo> {
        // The model's commits have no times.
        let rows_max = if let Point::Lsn(position) = point { position.0 as usize } else { 1 };
        copy(control, source, rows_max, name).map(|(volume, _)| volume)
    }

    fn clone_volume(
        &self,
        control: &Client,
        source: &VolumeInfo,
        name: &str,
    ) -> anyhow::Result<()> {
        copy(control, source.id, usize::MAX, name).map(drop)
    }

    fn clone_for_green(
        &self,
        control: &Client,
        source: &VolumeInfo,
        name: &str,
    ) -> Option<anyhow::Result<(VolumeInfo, Lsn)>> {
        let replace = || {
            if let Some(left) = control.volume_named(name)? {
                control.delete_volume(left.id, &DeleteVolume { force: true })?;
            }
            copy(control, source.id, usize::MAX, name)
        };
        Some(replace())
    }

    fn delete_backup(&self, _: &ClusterBackup) -> anyhow::Result<Vec<DeletedBackup>> {
        Ok(Vec::new())
    }
}
