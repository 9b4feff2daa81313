//! Global databases: this region's role, kept in step with the other regions and carried out by its nodes.
//!
//! Reading order: this file (storing a step, and what a role means for instances), `view` (reports), `requests`
//! (operators), `peers` (other regions), `nodes` (sources and followers), `master` (the master user).

mod master;
mod nodes;
mod peers;
mod requests;
mod view;

use std::time::Duration;

use registry::{FOLLOWER, InstanceRole, InstanceState, Order, Problem, ProblemCode, RegionState};
use runtime::Age as _;
use types::{Lsn, VolumeId};

use super::{Inner, Service};
use crate::error::problem;
use crate::policy::failover::{self, Step};
use crate::policy::global;
use crate::policy::roles::{Facts, Next, Peer};
use crate::store::membership::{Membership, Phase};
use crate::store::random_id;
use crate::store::state::VolumeRecord;

/// A writer that has not retired by then is fenced, which loses no acknowledged commit either.
const RETIRES_WITHIN: Duration = Duration::from_secs(20);
/// A switchover is cancelled when its target is silent for this long, or has not caught up after the second.
const TARGET_SILENT_MAX: Duration = Duration::from_secs(10);
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(60);
/// Another region's failover excludes other operations for at most this long.
const PROMOTES_WITHIN: Duration = Duration::from_secs(15);
/// After a restart, a primary that has heard some of its secondaries waits this long for the others.
const ALL_ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Between two stores of a secondary's RPO.
const STORE_RPO_EVERY: Duration = Duration::from_secs(30);
/// A volume stays set aside at least this long, and until its instances have left it or been silent for the second.
const SET_ASIDE_MIN: Duration = Duration::from_secs(2);
const INSTANCES_LEAVE_WITHIN: Duration = Duration::from_secs(20);

fn new_id() -> Result<u128, Problem> {
    random_id().map_err(|error| problem(ProblemCode::Internal, format!("{error:#}")))
}

fn new_name() -> Result<String, Problem> {
    new_id().map(|id| format!("{:016x}", id as u64))
}

impl Inner {
    fn facts(&self, record: &Membership) -> Facts {
        let seeded = global::is_seeded(&self.state, record);
        let mut facts = Facts { seeded, ..Facts::default() };
        let Some(live) = self.regions.globals.get(&record.config.id) else { return facts };
        let opened = live.follower.as_ref().filter(|(report, _)| report.epoch > 0);
        facts.end = opened.map(|(report, _)| report.position);
        for (name, contact) in &live.peers {
            let Some((sync, _)) = &contact.heard else { continue };
            let status = contact.status(name);
            let is_promoting = status.state == RegionState::Promoting && status.is_reachable();
            if is_promoting && contact.changed.age() < PROMOTES_WITHIN {
                facts.promoting = Some(name.clone());
            }
            let peer = Peer {
                config: sync.config.clone(),
                state: status.state,
                position: status.position,
                lag_bytes: status.lag_bytes.filter(|_| status.connected),
                is_current: status.rpo_ms.is_some(),
                is_reachable: status.is_reachable(),
            };
            facts.peers.insert(name.clone(), peer);
        }
        if let Some(to) = record.phase.switching_to() {
            let (waited, heard) = (live.since.age(), live.peers.get(to));
            let heard = heard.and_then(|contact| contact.heard.as_ref());
            let silent = heard.map_or(waited, |(_, at)| at.age());
            facts.timed_out = silent > TARGET_SILENT_MAX || waited > CATCHES_UP_WITHIN;
            let has_stopped = |volume: &VolumeRecord| {
                volume.writer.as_deref() == Some(FOLLOWER)
                    || failover::has_stopped(&self.scene(volume))
            };
            facts.writer_stopped = waited > RETIRES_WITHIN
                || self.state.volumes.get(&record.volume).is_none_or(has_stopped);
        }
        facts
    }

    /// Makes a region's next record durable, with what follows from it for its volume.
    fn store_global(&mut self, next: Membership) -> Result<(), Problem> {
        let id = next.config.id.clone();
        if self.state.globals.get(&id) == Some(&next) {
            return Ok(());
        }
        let changes = global::store(&self.state, next)?;
        self.commit_global(&id, changes)
    }

    fn commit_global(
        &mut self,
        id: &str,
        changes: Vec<crate::store::state::Change>,
    ) -> Result<(), Problem> {
        let before = self.state.globals.get(id).cloned();
        self.commit(changes)?;
        let (Some(now), live) = (self.state.globals.get(id), self.regions.of(id)) else {
            return Ok(());
        };
        live.stored = runtime::now();
        let lineage = |of: &Membership| (of.volume, of.config.term_id().to_owned());
        if before.as_ref().map(lineage) != Some(lineage(now)) {
            (live.safe_before, live.safe_before_us) = (None, None);
        }
        if before.as_ref().map(|of| of.generation) != Some(now.generation) {
            (live.since, live.follower, live.as_writer) = (runtime::now(), None, None);
            live.problem = None;
            // It has just heard from another region or an operator, so it has missed no failover.
            live.may_write |= before.is_none_or(|of| of.phase == Phase::Following);
            let (global, term) = (&now.config.name, now.config.term());
            tracing::info!(global, term, phase = ?now.phase, "region role changed");
        }
        Ok(())
    }

    fn replace_volume(
        &mut self,
        record: &Membership,
        log: (Option<Lsn>, Lsn),
    ) -> Result<(), Problem> {
        let changes = global::replace(&self.state, record, log, VolumeId(new_id()?), self.fit())?;
        self.commit_global(&record.config.id, changes)
    }

    /// Takes the steps of one global database that need no operator.
    fn advance_global(&mut self, id: &str) -> Result<(), Problem> {
        let Some(record) = self.state.globals.get(id).cloned() else { return Ok(()) };
        self.release_kept(&record)?;
        if record.phase == Phase::Detached {
            return Ok(());
        }
        if self.state.deleted.contains_key(&record.volume) {
            return self.store_global(record.enter(Phase::Detached));
        }
        self.note_peers_heard(&record);
        if !self.is_current(record.volume) {
            return Ok(());
        }
        let limit = self.state.volumes.get(&record.volume).map(|volume| volume.limit_bytes);
        if let Some(limit) = limit.filter(|limit| *limit != record.config.limit_bytes)
            && record.phase == Phase::Primary
        {
            // It was set by 0.2.0, which told no other region.
            return self.store_global(record.limit(limit)?);
        }
        let facts = self.facts(&record);
        let term_id = if record.phase.is_held() && record.phase != Phase::Following {
            crate::policy::names::term_id(&new_name()?, super::names::now_us())
        } else {
            String::new()
        };
        match record.advance(&facts, &term_id) {
            Some(Next::Store(next)) => {
                let cancelled =
                    record.phase.switching_to().filter(|_| next.phase == Phase::Primary);
                self.store_global(*next)?;
                if let Some(to) = cancelled {
                    let why = format!("the switchover to {to} was cancelled: it did not catch up");
                    tracing::warn!(global = record.config.name, why);
                    self.regions.of(id).problem = Some(why);
                }
            }
            Some(Next::Replace { fork, end }) => {
                self.replace_volume(&record, (Some(fork), end))?;
                tracing::warn!(global = record.config.name, %fork, %end, "keeping unreplicated commits in a volume of their own, and seeding again");
            }
            None => {
                let live = self.regions.of(id);
                let safe_before_us = live.safe_before_us.or(record.safe_before_us);
                if record.safe_before_us.is_none() || live.stored.age() > STORE_RPO_EVERY {
                    self.store_global(Membership { safe_before_us, ..record })?;
                }
            }
        }
        Ok(())
    }

    /// Lets a primary write once it cannot have missed a failover (rule C55).
    fn note_peers_heard(&mut self, record: &Membership) {
        let epoch = self.state.volumes.get(&record.volume).map(|volume| volume.epoch);
        let never_stopped = self.instances.values().any(|(beat, _)| {
            let writes = beat.role == InstanceRole::Writer && beat.state() == InstanceState::Ready;
            writes && beat.volume == record.volume && Some(beat.epoch) == epoch
        });
        let live = self.regions.of(&record.config.id);
        let heard = live.peers.values().filter(|contact| contact.heard.is_some()).count();
        live.may_write |= never_stopped
            || heard + 1 >= record.config.regions.len()
            || (heard > 0 && live.since.age() > ALL_ANSWER_WITHIN);
    }

    /// Renames the volumes with unreplicated commits once the region's instances have moved to the new one.
    fn release_kept(&mut self, record: &Membership) -> Result<(), Problem> {
        let since = self.regions.globals.get(&record.config.id).map_or(self.began, |of| of.since);
        for kept in &record.kept {
            let is_used = self.instances.values().any(|(beat, at)| {
                let lives =
                    beat.state() != InstanceState::Stopped && at.age() < INSTANCES_LEAVE_WITHIN;
                lives && beat.volume == kept.id
            });
            if !is_used && since.age() > SET_ASIDE_MIN && self.is_current(kept.id) {
                let change = global::release(&self.state, kept);
                self.commit(change.into_iter().collect())?;
            }
        }
        Ok(())
    }

    pub(super) fn is_waiting(&self, record: &Membership) -> bool {
        let may_write = self.regions.globals.get(&record.config.id).is_some_and(|of| of.may_write);
        record.phase == Phase::Primary && record.config.regions.len() > 1 && !may_write
    }

    /// Refuses an instance that wants to write in a region that is not the primary, or may no longer be.
    pub(super) fn check_region_writes(&self, id: VolumeId) -> Result<(), Problem> {
        global::check_writable(&self.state, id)?;
        match global::of_volume(&self.state, id).filter(|record| self.is_waiting(record)) {
            // Clients of every version retry after this code.
            Some(record) => Err(problem(ProblemCode::TooFewNodes, view::waiting(record))),
            None => Ok(()),
        }
    }

    /// What a volume's instances are told in place of the ordinary failover decision, if anything.
    pub(super) fn region_step(&self, volume: &VolumeRecord) -> Option<Step> {
        let phase = global::of_volume(&self.state, volume.id).map(|record| &record.phase);
        let writer = volume.writer.as_ref().filter(|writer| *writer != FOLLOWER);
        match (phase, writer) {
            (None, _) if volume.writer.as_deref() != Some(FOLLOWER) => None,
            (Some(Phase::Draining { to }), Some(writer)) => Some(Step::Tell {
                to: writer.clone(),
                order: Order::Retire { epoch: volume.epoch },
                why: format!("switchover to region {to} requested"),
            }),
            _ if self.check_region_writes(volume.id).is_err() => Some(Step::Rest),
            (_, Some(_)) => None,
            (_, None) => Some(failover::first_writer(&self.scene(volume))),
        }
    }
}

impl Service {
    /// Refuses an instance that was started for `served_name` and still reports on a volume with unreplicated commits.
    ///
    /// An instance that was cut off while its volume was set aside has missed that. It would otherwise open the volume
    /// again, and acknowledge commits that its cluster never gets.
    pub(crate) fn check_not_left_behind(
        &self,
        id: VolumeId,
        served_name: Option<&str>,
    ) -> Result<(), Problem> {
        let Some(served_name) = served_name else { return Ok(()) };
        let inner = self.lock();
        let name = &inner.state.volume(id)?.name;
        let mut kept = inner.state.globals.values().flat_map(|record| &record.kept);
        let is_kept = kept.any(|kept| kept.id == id && kept.name == *name);
        if is_kept && name != served_name {
            let message = format!(
                "this instance's volume is now {name}: a region's failover has given the name {served_name} to another"
            );
            return Err(problem(ProblemCode::Fenced, message));
        }
        Ok(())
    }

    /// Exchanges reports with the other regions, and takes whatever step is due.
    pub(super) fn global_once(&self) {
        let mut inner = self.lock();
        let ids: Vec<String> = inner.state.globals.keys().cloned().collect();
        for id in ids {
            inner.collect_answers(&id);
            self.advance_global(&mut inner, &id);
            inner.send_requests(&id);
            self.adopt_logins(&mut inner, &id);
        }
        self.gauges.of_globals.show(global::active(&inner.state).map(|record| inner.view(record)));
    }

    fn advance_global(&self, inner: &mut Inner, id: &str) {
        if let Err(Problem { message, .. }) = inner.advance_global(id)
            && inner.regions.of(id).problem.replace(message.clone()).as_ref() != Some(&message)
        {
            tracing::warn!(problem = message, "cannot change the region's role; will retry");
        }
        let record = inner.state.globals.get(id).filter(|record| record.phase != Phase::Detached);
        if record.is_none() && inner.regions.globals.remove(id).is_some() {
            self.stir.send_replace(());
        }
        if let Some(number) = record.map(|record| inner.view(record).number)
            && std::mem::replace(&mut inner.regions.of(id).number, number) != number
        {
            self.stir.send_replace(());
        }
    }
}
