//! The storage node that sends or receives a global database's log: its tasks, reports and requests.

use std::time::Duration;

use registry::{
    AddGroup, CreateVolume, Destination, FOLLOWER, FOLLOWING, FollowTask, FollowerAction,
    FollowerReport, FollowerRequest, InstanceHeartbeat, InstanceRole, OpenVolume, Problem,
    ProblemCode, Region, RegionState, ReplicationAssignment, ReplicationHeartbeat, ReplicationTask,
    VolumeInfo,
};
use runtime::Age as _;
use types::VolumeId;

use crate::error::problem;
use crate::policy::global;
use crate::service::{Inner, Service};
use crate::store::membership::{Membership, Phase};

/// Between a node's heartbeats: while a role changes, while it has a task, and otherwise.
const HURRIED_MS: u64 = 20;
const BUSY_MS: u64 = 150;
const IDLE_MS: u64 = 2_000;

/// How long one request of a follower goes on adding groups.
const GROW_FOR: Duration = Duration::from_secs(1);

impl Inner {
    fn task(&self, record: &Membership) -> ReplicationTask {
        let (config, view) = (&record.config, self.view(record));
        let destination = |region: &Region| {
            let status = view.status(&region.name);
            let follows = status.filter(|of| of.state == RegionState::Secondary);
            // One that has not heard of this term needs the log from where it began, if not from earlier.
            let begins = config.terms.last().map(|term| term.begins).filter(|_| config.term() > 1);
            let position = match follows.filter(|of| of.term_id == config.term_id()) {
                Some(status) => status.position,
                None => begins,
            };
            Destination { region: region.name.clone(), position }
        };
        let others = config.regions.iter().filter(|region| region.name != record.own.name);
        let primary = view.status(config.primary()).filter(|of| of.name != record.own.name);
        let epoch = self.state.volumes.get(&record.volume).map_or(0, |volume| volume.epoch);
        let follow = || FollowTask {
            generation: record.generation,
            appends: record.phase == Phase::Following,
            seeded: global::is_seeded(&self.state, record),
            source: primary.and_then(|status| status.stream_address.clone()),
            hold: self.of_replicas(record.volume, 0).0,
            // The follower also has to learn of an epoch that a late request of its own has raised.
            news: self.news.of_volume(record.volume).wrapping_add(epoch),
        };
        ReplicationTask {
            global: config.id.clone(),
            term: config.term_id().to_owned(),
            region: record.own.name.clone(),
            volume: record.volume,
            engine: config.engine.clone(),
            latency_ms: config.simulated_latency_ms,
            send_to: others.filter(|_| record.phase.sends()).map(destination).collect(),
            follow: record.phase.is_held().then(follow),
        }
    }

    /// Whether a change of role waits for this region's node.
    fn is_hurried(&self, record: &Membership) -> bool {
        let switches = |of: &registry::RegionStatus| {
            of.is_reachable() && of.switching_to.as_ref() == Some(&record.own.name)
        };
        match record.phase {
            Phase::Primary => false,
            Phase::Following => self.view(record).regions.iter().any(switches),
            _ => true,
        }
    }

    /// The record, if the request comes from the current generation's follower.
    fn check_follower(&self, request: &FollowerRequest) -> Result<Membership, Problem> {
        let is_its = |record: &&Membership| {
            let node = self.regions.globals.get(&record.config.id).and_then(|live| live.node);
            record.phase.is_held()
                && record.generation == request.generation
                && node == Some(request.node)
        };
        global::of_volume(&self.state, request.volume).filter(is_its).cloned().ok_or_else(|| {
            let message = format!("node {} no longer follows this volume", request.node);
            problem(ProblemCode::Fenced, message)
        })
    }
}

impl Service {
    pub(crate) fn replication_heartbeat(
        &self,
        beat: ReplicationHeartbeat,
    ) -> ReplicationAssignment {
        let (mut inner, node) = (self.lock(), beat.node);
        let ids: Vec<String> =
            global::active(&inner.state).map(|of| of.config.id.clone()).collect();
        inner.regions.nodes.insert(node, (beat.clone(), runtime::now()));
        let (mut tasks, mut again_in_ms) = (Vec::new(), IDLE_MS);
        for id in ids {
            let record = inner.state.globals[&id].clone();
            let report = beat.followers.iter().find(|report| report.volume == record.volume);
            let is_running = report.is_some() || beat.sources.contains(&record.volume);
            match inner.regions.assign(&id, is_running.then_some(node)) {
                Some(assigned) if assigned == node => {}
                Some(_) => continue,
                None => {
                    again_in_ms = again_in_ms.min(BUSY_MS);
                    continue;
                }
            }
            if let Some(report) = report.filter(|report| report.generation == record.generation) {
                self.note_follower(&mut inner, &record, report);
                self.advance_global(&mut inner, &id);
            }
            let record = &inner.state.globals[&id];
            if record.phase != Phase::Detached {
                tasks.push(inner.task(record));
                again_in_ms =
                    again_in_ms.min(if inner.is_hurried(record) { HURRIED_MS } else { BUSY_MS });
            }
        }
        ReplicationAssignment { tasks, again_in_ms, clock: inner.regions.clock() }
    }

    fn note_follower(&self, inner: &mut Inner, record: &Membership, report: &FollowerReport) {
        let now = runtime::now();
        let safe_before = report.safe_before.and_then(|clock| inner.regions.moment(clock));
        let beat = InstanceHeartbeat {
            epoch: report.epoch,
            state: FOLLOWING.to_owned(),
            vdl: Some(report.position),
            low_water_mark: Some(report.low_water),
            seen: report.seen.clone(),
            ..InstanceHeartbeat::first(FOLLOWER.to_owned(), InstanceRole::Writer, record.volume)
        };
        let epoch = inner.state.volumes.get(&record.volume).map(|volume| volume.epoch);
        let is_open = report.epoch > 0 && epoch == Some(report.epoch);
        if is_open {
            inner.findings.note(&beat, now);
            if let Err(why) = self.hand_over(inner, record.volume, report.epoch, &report.filled) {
                tracing::warn!(problem = why.message, "cannot complete a member's replacement");
            }
        }
        let serves = record.phase == Phase::Following && global::is_seeded(&inner.state, record);
        let live = inner.regions.of(&record.config.id);
        live.follower = Some((report.clone(), now));
        live.safe_before = live.safe_before.max(safe_before);
        live.safe_before_us = report.safe_before_us.or(live.safe_before_us);
        if is_open && serves {
            let before = live.as_writer.replace((beat, now));
            if before.is_none_or(|(before, _)| before.epoch != report.epoch) {
                self.stir.send_replace(());
            }
        }
    }

    pub(crate) fn follower_request(
        &self,
        request: &FollowerRequest,
    ) -> Result<VolumeInfo, Problem> {
        let id = request.volume;
        let record = self.lock().check_follower(request)?;
        match &request.action {
            FollowerAction::Open => return self.open_for_follower(request, &record),
            FollowerAction::Grow { epoch, groups } => {
                self.grow_for_follower(id, *epoch, *groups)?;
            }
            FollowerAction::Rescue(rescue) => self.rescue(id, rescue).map(|_| ())?,
            FollowerAction::Seeded { epoch } => {
                let mut inner = self.lock_current(id)?;
                let record = inner.check_follower(request)?;
                inner.state.volume(id)?.check_epoch(*epoch)?;
                let changes = global::seeded(&inner.state, &record)?;
                inner.commit_global(&record.config.id, changes)?;
                tracing::info!(global = record.config.name, "seeding complete");
            }
            FollowerAction::Reseed { position, reason } => {
                let mut inner = self.lock_current(id)?;
                let record = inner.check_follower(request)?;
                if record.phase != Phase::Following {
                    return Err(problem(ProblemCode::Fenced, "the region no longer follows"));
                }
                let old = inner.volume_info(id)?;
                inner.replace_volume(&record, (None, *position))?;
                tracing::warn!(global = record.config.name, reason, "seeding again");
                self.stir.send_replace(());
                return Ok(old);
            }
            _ => {
                return Err(problem(
                    ProblemCode::Invalid,
                    "unknown request; upgrade the control plane",
                ));
            }
        }
        self.volume(id)
    }

    /// Adds as many groups as it can in a moment, since the answer lists them all.
    fn grow_for_follower(&self, id: VolumeId, epoch: u64, groups: u32) -> Result<(), Problem> {
        let begun = runtime::now();
        loop {
            let (count, expected_geometry) =
                self.lock().state.volume(id).map(|of| (of.groups.len(), of.geometry_epoch))?;
            if count >= groups as usize {
                return Ok(());
            }
            self.add_group(id, &AddGroup { epoch, expected_geometry })?;
            if begun.age() >= GROW_FOR {
                return Ok(());
            }
        }
    }

    fn open_for_follower(
        &self,
        request: &FollowerRequest,
        record: &Membership,
    ) -> Result<VolumeInfo, Problem> {
        let (id, volume) = (request.volume, self.volume(request.volume)?);
        if volume.groups.is_empty() {
            // It finds the volume by its name, and creates the segments of its first group.
            let same = CreateVolume { name: volume.name, group_bytes: None, limit_bytes: None };
            self.create_volume(&same, &record.config.engine)?;
        }
        let open = OpenVolume { instance: FOLLOWER.to_owned(), expected_epoch: None };
        let opened =
            self.raise_epoch(id, &open, |inner| inner.check_follower(request).map(drop))?;
        // With TLS, nodes let another node write only to a volume that they know to be followed.
        if tls::installed().is_some()
            && let Err(why) = self.describe(id)
        {
            tracing::debug!(problem = why.message, "heartbeats will describe the volume");
        }
        Ok(opened)
    }
}
