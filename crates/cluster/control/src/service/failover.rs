//! Heartbeats of instances, and who is told to write next: `failover` decided on what is known, made durable,
//! given out with the answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use registry::fitness::SwitchRequest;
use registry::{
    Filled, HeartbeatAnswer, InstanceHeartbeat, InstanceRole, Order, Problem, ReplayReport,
    SwitchBegun,
};
use runtime::Age as _;
use tokio::sync::watch;
use types::VolumeId;

use super::{Inner, Service};
use crate::policy::clusters::ownership;
use crate::policy::failover::{self, Scene, Step};
use crate::policy::{replace, replicas, rewind};
use crate::store::state::{Change, VolumeRecord};

/// Tests that share a busy machine give a writer longer to answer, as long as it stays connected to the nodes.
static IS_PATIENT: LazyLock<bool> =
    LazyLock::new(|| std::env::var_os("SIXFOLD_TEST_PATIENT").is_some());
const TEST_PATIENCE: Duration = Duration::from_secs(30);

/// Between two looks for instances that were not heard yet.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// A switchover waits so long for the instances to check needs that have just changed.
const CHECKED_WITHIN: Duration = Duration::from_secs(2);

impl Inner {
    fn answer(&self, volume: VolumeId, instance: &str) -> Result<HeartbeatAnswer, Problem> {
        let volume = self.state.volume(volume)?;
        let (hold, writer) = self.of_replicas(volume.id, volume.epoch);
        // A replica that waited for a writer that is down could not take over from it (rule C25).
        let is_down = self.heartbeats.writers_down.contains(&(volume.id, volume.epoch));
        Ok(HeartbeatAnswer {
            hold,
            writer: writer.filter(|_| !is_down),
            epoch: volume.epoch,
            geometry_epoch: volume.geometry_epoch,
            news: self.news.of_volume(volume.id),
            order: self.heartbeats.order(instance),
        })
    }

    pub(super) fn scene<'a>(&'a self, volume: &'a VolumeRecord) -> Scene<'a> {
        let beats = self.instances.of(volume.id).map(|(beat, _)| beat);
        let unmet = self.clusters.reports.fitness.of_instances(volume.id);
        let mut scene = Scene { unmet, ..Scene::new(volume, beats, &self.heartbeats) };
        if *IS_PATIENT && scene.nodes.connected > 0 {
            let nodes = &mut scene.nodes;
            for silence in [&mut nodes.silent, &mut nodes.cut_off, &mut nodes.awaited] {
                *silence = silence.saturating_sub(TEST_PATIENCE);
            }
        }
        scene
    }
}

impl Service {
    /// Changes whenever an answer may have.
    pub(crate) fn stirred(&self) -> watch::Receiver<()> {
        self.stir.subscribe()
    }

    /// What an instance is told, as things are.
    pub(crate) fn answer(&self, id: VolumeId, instance: &str) -> Result<HeartbeatAnswer, Problem> {
        self.lock().answer(id, instance)
    }

    pub(crate) fn heartbeat(&self, beat: InstanceHeartbeat) -> Result<HeartbeatAnswer, Problem> {
        self.heartbeat_with(beat, None)
    }

    /// Remembers where an instance has said that its page cache is.
    pub(crate) fn note_page_cache(&self, instance: String, is_in_memory: bool) {
        let in_memory = &mut self.lock().heartbeats.caches_in_memory;
        if is_in_memory {
            in_memory.insert(instance);
        } else {
            in_memory.remove(&instance);
        }
    }

    /// A heartbeat, and what a replica has sent beside it.
    pub(crate) fn heartbeat_with(
        &self,
        beat: InstanceHeartbeat,
        replay: Option<ReplayReport>,
    ) -> Result<HeartbeatAnswer, Problem> {
        let mut inner = self.lock();
        let volume = inner.state.volume(beat.volume)?;
        rewind::check_in_use(volume, registry::ProblemCode::Fenced)?;
        ownership::check_daemon(
            inner.clusters.records.clusters.values(),
            &beat.name,
            &volume.name,
        )?;
        let (epoch, is_writer) = (volume.epoch, volume.writer.as_ref() == Some(&beat.name));
        if beat.epoch > epoch {
            // The store may be stale, and an answer would extend this writer's lease.
            inner.verification.check(volume)?;
        }
        // Nobody writes in epoch 0, which every instance names when it introduces itself.
        if epoch > 0 && beat.epoch == epoch && beat.role == InstanceRole::Writer {
            // Whoever writes has its name, also when another was heard first after a start of this process.
            inner.findings.note(&beat, runtime::now());
        } else {
            let before = inner.instances.get(&beat.name);
            let heard = before.map(|(before, at)| (before, at.age()));
            replicas::check_name(&beat, heard.as_slice())?;
        }
        self.hand_over(&mut inner, beat.volume, beat.epoch, &beat.filled)?;
        let (volume, name) = (beat.volume, beat.name.clone());
        inner.heartbeats.tick(runtime::now());
        inner.heartbeats.heard(&name);
        inner.heartbeats.note_replay(&name, replay);
        if is_writer && beat.epoch == 0 {
            // It begins anew. What it has declared was about its previous server (rule C18).
            inner.declared.remove(&volume);
        }
        let told = (beat.role, beat.epoch, beat.state());
        let before = inner.instances.insert((beat, runtime::now()));
        if before.map(|(beat, _)| (beat.role, beat.epoch, beat.state())) != Some(told) {
            self.stir.send_replace(()); // whoever follows it
        }
        inner.answer(volume, &name)
    }

    /// Gives joining nodes their places by the word of this epoch's writer.
    pub(super) fn hand_over(
        &self,
        inner: &mut Inner,
        volume: VolumeId,
        epoch: u64,
        filled: &[Filled],
    ) -> Result<(), Problem> {
        if !inner.is_current(volume) {
            return Ok(()); // The writer reports them again.
        }
        let has_bytes = |one: &&Filled| {
            let health = inner.health();
            crate::policy::dependency::may_take_over(
                &inner.state,
                &inner.accounts,
                &health,
                (volume, one),
            )
        };
        let filled: Vec<Filled> = filled.iter().filter(has_bytes).cloned().collect();
        let (change, took) = replace::finish(&inner.state, volume, epoch, &filled)?;
        let was_moved = |one: &&Filled| {
            let mut joining = inner
                .state
                .volumes
                .group((volume, one.group))
                .into_iter()
                .flat_map(|group| &group.joining);
            joining.any(|joining| joining.member.node == one.node && joining.moved_for.is_some())
        };
        let (moved, replaced): (Vec<_>, Vec<_>) = took.into_iter().partition(was_moved);
        inner.commit(change.into_iter().collect())?;
        inner.balancer.completed += moved.len() as u64;
        self.gauges.moved.inc_by(moved.len() as u64);
        self.gauges.replaced.inc_by(replaced.len() as u64);
        for one in moved {
            tracing::info!(%volume, group = one.group, to = %one.node, "segment moved");
        }
        for one in replaced {
            tracing::info!(%volume, group = one.group, node = %one.node, "new member has caught up; replacement complete");
        }
        Ok(())
    }

    /// Whether the volume's writer is told to retire for a switchover within this region, and for nothing else.
    pub(crate) fn is_switching_locally(&self, id: VolumeId) -> bool {
        let inner = self.lock();
        let is_local =
            |volume: &VolumeRecord| volume.switch.is_some() && inner.region_step(volume).is_none();
        !inner.clean_stops.is_requested(id) && inner.state.volumes.get(&id).is_some_and(is_local)
    }

    /// Looks at every volume's writer, and gives out what is to be done.
    pub(crate) fn watch_once(&self) {
        let mut inner = self.lock();
        let inner = &mut *inner;
        inner.heartbeats.tick(runtime::now());
        let (mut orders, mut changes) = (BTreeMap::new(), Vec::new());
        let mut writers_down = BTreeSet::new();
        for volume in inner.state.volumes.values().filter(|volume| inner.is_current(volume.id)) {
            if inner.clean_stops.is_requested(volume.id) {
                let order = (volume.id, Order::Retire { epoch: volume.epoch });
                orders.extend(volume.writer.clone().map(|writer| (writer, order)));
                continue;
            }
            if inner.clusters.delays_failover(&volume.name)
                || inner.rewinding.contains(&volume.id)
                || inner.suspensions.is_suspended(volume.id)
            {
                continue;
            }
            let ordinary = || {
                let scene = inner.scene(volume);
                writers_down
                    .extend(failover::has_stopped(&scene).then_some((volume.id, volume.epoch)));
                failover::decide(&scene)
            };
            match inner.region_step(volume).unwrap_or_else(ordinary) {
                Step::Rest => {}
                Step::Tell { to, order, why } => {
                    if inner.heartbeats.order(&to) != Some(order) {
                        tracing::warn!(
                            volume = volume.name,
                            to,
                            ?order,
                            why,
                            "failover command issued"
                        );
                        let takes = matches!(order, Order::TakeOver { .. });
                        self.gauges.takeovers.inc_by(u64::from(takes));
                    }
                    orders.insert(to, (volume.id, order));
                }
                Step::GiveUp { why } => {
                    tracing::warn!(volume = volume.name, why, "switchover cancelled");
                    changes.push(Change::Volume(VolumeRecord { switch: None, ..volume.clone() }));
                }
            }
        }
        let has_news = inner.heartbeats.writers_down != writers_down;
        inner.heartbeats.writers_down = writers_down;
        if inner.heartbeats.give(orders) || has_news {
            self.stir.send_replace(());
        }
        if let Err(problem) = inner.commit(changes) {
            tracing::warn!(
                problem = problem.message,
                "cannot record the cancelled switchover; will retry"
            );
        }
    }

    pub(crate) fn switch_over(
        &self,
        id: VolumeId,
        SwitchRequest { switch: wish, force }: &SwitchRequest,
    ) -> Result<SwitchBegun, Problem> {
        let asked = runtime::now();
        loop {
            let mut inner = self.lock_current(id)?;
            inner.check_region_writes(id)?;
            let is_checking = asked.age() < CHECKED_WITHIN
                && inner.clusters.reports.fitness.is_checking(id, runtime::now());
            inner.heartbeats.tick(runtime::now());
            let (decided, may_change) = {
                let volume = inner.state.volume(id)?;
                let scene = Scene {
                    cluster: inner.clusters.of_volume(&volume.name),
                    ..inner.scene(volume)
                };
                (failover::switch(&scene, wish, *force), scene.is_new())
            };
            if is_checking || decided.is_err() && may_change {
                drop(inner);
                runtime::sleep(LOOK_AGAIN);
                continue;
            }
            let (change, begun) = decided?;
            inner.commit(vec![change])?;
            tracing::info!(volume = %id, from = begun.from, to = begun.to, "switchover started");
            return Ok(begun);
        }
    }
}
