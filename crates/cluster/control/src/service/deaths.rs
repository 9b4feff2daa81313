//! Every workflow with a leader that dies at any of its steps, and another that dies at any step of what is left:
//! whoever leads then finishes the work. A step is a change of the records, done or not done when the leader dies, and
//! an answer, given or not. What a dead leader had the store do and the store does late, at whatever moment of its
//! successor's work, changes nothing (C19).
//!
//! Nodes and instances are small here and do what the real ones do: ask again until they are answered, tell how they
//! are, obey.

mod rewind;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use registry::{
    AddGroup, CreateVolume, DeleteVolume, Duty, Filled, GroupInfo, HeartbeatAnswer,
    InstanceHeartbeat, InstanceRole, Joining, OpenVolume, Order, Problem, ProblemCode, SwitchOver,
    VolumeInfo, WriterReady,
};
use telemetry::Metrics;
use types::{ClusterId, Lsn, VolumeId};

use super::*;
use crate::fixtures::registration;
use crate::metrics::Gauges;
use crate::node_client::fake::FakeNodes;
use crate::policy::idle_repair::Caretaker;
use crate::policy::replace;
use crate::store::Store;
use crate::store::election::{Campaign, Leadership};
use crate::store::meta::embedded::Embedded;
use crate::store::meta::{Compare, Lease, MetaError, MetaStore, Snapshot, Write};

const NODES: [&str; 7] = ["a1", "a2", "a3", "b1", "b2", "c1", "c2"];
/// Rounds within which any workflow is through.
const ROUNDS_MAX: usize = 30;
/// Who begins to lead has heard everybody after so long.
const EVERYBODY_IS_HEARD: Duration = Duration::from_secs(2);

/// When a leader dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Death {
    /// At which step, counted from the workflow's beginning.
    at: usize,
    /// Whether that step is done all the same.
    done: bool,
}

#[derive(Default)]
struct Fate {
    steps: usize,
    deaths: Vec<Death>,
    is_dead: bool,
    /// What the leader's record hangs on.
    lease: Option<Lease>,
    /// Changes that dead leaders asked for and the store has not made yet.
    late: Vec<(Vec<Compare>, Vec<Write>)>,
}

impl Fate {
    /// One more step: whether the leader dies at it, and if so whether it is done.
    fn step(&mut self) -> Option<bool> {
        let now = self.steps;
        self.steps += 1;
        let due = self.deaths.iter().position(|death| death.at == now)?;
        self.is_dead = true;
        Some(self.deaths.swap_remove(due).done)
    }
}

/// The records as leaders reach them, until they die.
struct Mortal {
    records: Arc<dyn MetaStore>,
    fate: Arc<Mutex<Fate>>,
}

impl Mortal {
    fn fate(&self) -> MutexGuard<'_, Fate> {
        self.fate.lock().expect("whole")
    }

    fn alive(&self) -> Result<&dyn MetaStore, MetaError> {
        match self.fate().is_dead {
            true => Err(MetaError::Away("this leader is dead".to_owned())),
            false => Ok(&*self.records),
        }
    }
}

impl MetaStore for Mortal {
    fn place(&self) -> String {
        self.records.place()
    }

    fn read(&self, prefix: &str) -> Result<Snapshot, MetaError> {
        self.alive()?.read(prefix)
    }

    fn write(&self, compares: &[Compare], writes: &[Write]) -> Result<Option<u64>, MetaError> {
        self.alive()?;
        let mut fate = self.fate();
        match fate.step() {
            None => {
                let made = self.records.write(compares, writes)?;
                for (compares, writes) in &fate.late {
                    let late = self.records.write(compares, writes);
                    assert!(!matches!(late, Ok(Some(_))), "a dead leader has changed {writes:?}");
                }
                return Ok(made);
            }
            Some(true) => drop(self.records.write(compares, writes)?),
            Some(false) => fate.late.push((compares.to_vec(), writes.to_vec())),
        }
        Err(MetaError::Away("this leader has died".to_owned()))
    }

    fn grant(&self, ttl: Duration) -> Result<Lease, MetaError> {
        let lease = self.alive()?.grant(ttl)?;
        self.fate().lease = Some(lease);
        Ok(lease)
    }

    fn renew(&self, lease: Lease) -> Result<bool, MetaError> {
        self.alive()?.renew(lease)
    }

    fn revoke(&self, lease: Lease) -> Result<(), MetaError> {
        self.alive()?.revoke(lease)
    }

    fn wait(&self, path: &str, since: u64, patience: Duration) -> Result<(), MetaError> {
        self.alive()?.wait(path, since, patience)
    }
}

struct World {
    records: Arc<dyn MetaStore>,
    fate: Arc<Mutex<Fate>>,
    gauges: Gauges,
    leader: Option<Service>,
    /// What nodes have written on their disks.
    cluster: Option<ClusterId>,
    volume: VolumeId,
    /// Instances, as they would tell now.
    cast: BTreeMap<&'static str, InstanceHeartbeat>,
    /// Who was given which epoch.
    opened: BTreeMap<u64, &'static str>,
    /// As of where a replica was told that it may read.
    held: Option<Lsn>,
}

impl World {
    /// A control plane that nobody has asked anything yet.
    fn new(gauges: &Gauges) -> World {
        World {
            records: Arc::new(Embedded::in_memory()),
            fate: Arc::default(),
            gauges: gauges.clone(),
            leader: None,
            cluster: None,
            volume: VolumeId(0),
            cast: BTreeMap::new(),
            opened: BTreeMap::new(),
            held: None,
        }
    }

    /// A volume that `w` writes, with the replicas `a` and `b`.
    fn with_a_volume(gauges: &Gauges) -> World {
        let mut world = World::new(gauges);
        create(&mut world);
        for name in ["a", "b"] {
            world.join_cast(name, InstanceRole::Replica);
        }
        world.round();
        world
    }

    fn fate(&self) -> MutexGuard<'_, Fate> {
        self.fate.lock().expect("whole")
    }

    fn join_cast(&mut self, name: &'static str, role: InstanceRole) {
        let first = InstanceHeartbeat::first(name.to_owned(), role, self.volume);
        let (endpoint, data_dir) = (format!("{name}:5432"), format!("/{name}"));
        let state = "ready".to_owned();
        self.cast.insert(name, InstanceHeartbeat { endpoint, data_dir, state, ..first });
    }

    /// A process campaigns, now that the lease of the last leader is over.
    fn campaign(&self) -> Result<Service, anyhow::Error> {
        let lease = {
            let mut fate = self.fate();
            fate.is_dead = false;
            fate.lease.take()
        };
        if let Some(lease) = lease {
            self.records.revoke(lease)?;
        }
        let (records, fate) = (Arc::clone(&self.records), Arc::clone(&self.fate));
        let meta: Arc<dyn MetaStore> = Arc::new(Mortal { records, fate });
        let Campaign::Won(leadership) = Leadership::take(&meta, "here")? else {
            panic!("nobody else leads")
        };
        let store = Store::open(meta, Arc::new(leadership))?;
        let (replace_after, replace_slow_after) = (Duration::MAX, Duration::MAX);
        let patience = Patience { replace_after, replace_slow_after };
        Service::new(
            store,
            Arc::new(FakeNodes),
            Some(Arc::new(rewind::Prompt)),
            self.gauges.clone(),
            patience,
        )
    }

    /// Whoever leads; another process, if the last one is dead.
    fn leader(&mut self) -> &Service {
        while self.leader.is_none() {
            self.begin_term();
        }
        self.leader.as_ref().expect("one leads")
    }

    /// Has the leader do something; none when there is none, or it dies over it.
    fn run<T>(&mut self, act: impl FnOnce(&Service) -> T) -> Option<T> {
        let done = act(self.leader.as_ref()?);
        if self.fate().is_dead {
            self.leader = None;
        }
        self.leader.is_some().then_some(done)
    }

    /// Asks whoever leads, as often as it takes to be answered.
    fn ask<T>(&mut self, ask: impl Fn(&Service) -> T) -> T {
        loop {
            self.leader();
            let Some(answer) = self.run(&ask) else { continue };
            let fate = self.fate().step();
            if fate.is_some() {
                self.leader = None;
            }
            if fate != Some(false) {
                return answer;
            }
        }
    }

    /// A new leader decides before it has heard anybody, and again when all have spoken.
    fn begin_term(&mut self) {
        let Ok(service) = self.campaign() else {
            assert!(self.fate().is_dead, "it cannot lead");
            return;
        };
        self.leader = Some(service);
        self.run(Service::watch_once);
        for name in NODES {
            let cluster = self.cluster;
            let told = self.run(|service| {
                service.node_heartbeat(&crate::fixtures::report(registration(name, cluster)))
            });
            let Some(told) = told else { return };
            let told = told.expect("of this cluster").answer.registered.cluster;
            assert_eq!(*self.cluster.get_or_insert(told), told, "the cluster is another one");
        }
        // The writer first: what replicas need is kept before they have said so.
        for beat in self.cast.values().rev().cloned().collect::<Vec<_>>() {
            let answer = self.run(|service| service.heartbeat(beat));
            self.check_hold(answer.and_then(Result::ok));
        }
        let Some(service) = &self.leader else { return };
        let (mut inner, mut now) = (service.lock(), Instant::now());
        let end = now + EVERYBODY_IS_HEARD;
        while now < end {
            now += Duration::from_millis(100);
            inner.heartbeats.tick(now);
            self.cast.keys().for_each(|name| inner.heartbeats.heard(name));
        }
    }

    /// What a replica was promised is held back in every answer.
    fn check_hold(&self, answer: Option<HeartbeatAnswer>) {
        if let (Some(answer), Some(at)) = (answer, self.held) {
            assert!(answer.hold.is_some_and(|hold| hold <= at), "not held back: {answer:?}");
        }
    }

    fn record(&mut self) -> VolumeInfo {
        let id = self.volume;
        self.leader().volume(id).expect("it is there")
    }

    /// What happens all the time.
    fn round(&mut self) {
        self.leader();
        self.run(Service::watch_once);
        self.run(Service::retry_once);
        for name in self.cast.keys().copied().collect::<Vec<_>>() {
            self.beat(name);
        }
    }

    fn until(&mut self, what: &str, is_so: impl Fn(&mut World) -> bool) {
        for _ in 0..ROUNDS_MAX {
            if is_so(self) {
                return;
            }
            self.round();
        }
        let (record, cast) = (self.record(), &self.cast);
        panic!("in vain until {what}: {record:#?} {cast:#?}");
    }

    /// An instance tells how it is, and does what it is told.
    fn beat(&mut self, name: &'static str) {
        let mut beat = self.cast[name].clone();
        let is_writer = beat.role == InstanceRole::Writer;
        if is_writer {
            beat.filled = self.record().groups.iter().flat_map(filled).collect();
        }
        let answer = self.ask(|service| service.heartbeat(beat.clone())).expect("its volume");
        self.check_hold(Some(answer.clone()));
        let beat = self.cast.get_mut(name).expect("in the cast");
        match answer.order {
            _ if is_writer && answer.epoch > beat.epoch => {
                (beat.role, beat.epoch) = (InstanceRole::Replica, answer.epoch);
                "ready".clone_into(&mut beat.state);
            }
            Some(Order::Retire { epoch }) if epoch == beat.epoch && is_writer => {
                "retired".clone_into(&mut beat.state);
            }
            Some(Order::TakeOver { epoch }) => self.take_over(name, epoch),
            _ if !is_writer => beat.epoch = answer.epoch,
            _ => {}
        }
    }

    /// As `compute` does: from the epoch that it was told, and on from the next one if that is its own by then.
    fn take_over(&mut self, name: &'static str, mut from: u64) {
        let id = self.volume;
        let info = loop {
            let (instance, expected_epoch) = (name.to_owned(), Some(from));
            let wish = OpenVolume { instance, expected_epoch };
            match self.ask(|service| service.open(id, &wish)) {
                Ok(info) => break info,
                Err(problem) => assert_eq!(problem.code, ProblemCode::Changed, "{problem:?}"),
            }
            let now = self.record();
            if (now.epoch, now.writer.as_deref()) != (from + 1, Some(name)) {
                return;
            }
            from = now.epoch;
        };
        let epoch = info.epoch;
        assert_eq!(self.opened.insert(epoch, name), None, "epoch {epoch} was given out twice");
        let beat = self.cast.get_mut(name).expect("in the cast");
        (beat.role, beat.epoch) = (InstanceRole::Writer, epoch);
        let report = WriterReady { epoch, timeline: 1 };
        let ready = self.ask(|service| service.ready(id, &report, true));
        ready.expect("nobody else has opened it");
        "ready".clone_into(&mut self.cast.get_mut(name).expect("in the cast").state);
    }

    /// Somebody of these writes, the others follow, and nothing more is to be done.
    fn is_settled(&mut self, writers: &[&str]) -> bool {
        let record = self.record();
        let writer = record.writer.as_deref().filter(|writer| writers.contains(writer));
        let in_place = |beat: &InstanceHeartbeat| {
            let writes = Some(beat.name.as_str()) == writer;
            (beat.role == InstanceRole::Writer) == writes && beat.epoch == record.epoch
        };
        let settled = writer.is_some() && self.cast.values().all(in_place);
        settled && record.next_writer.is_none()
    }
}

/// Nodes that join a group copy what it holds in no time.
fn filled(group: &GroupInfo) -> Vec<Filled> {
    let whole = |joining: &Joining| Filled {
        group: group.id,
        membership_epoch: group.membership_epoch,
        node: joining.member.node,
    };
    group.joining.iter().map(whole).collect()
}

/// A volume is made and written for the first time.
fn create(world: &mut World) {
    let wish = CreateVolume { name: "main".to_owned(), group_bytes: None, limit_bytes: None };
    let engine = registry::EngineVersion::default();
    let made =
        world.ask(|service| service.create_volume(&wish, &engine)).expect("six nodes are there");
    world.volume = made.id;
    world.join_cast("w", InstanceRole::Writer);
    world.take_over("w", 0);
    let all = world.ask(|service| service.status(usize::MAX).volumes);
    assert_eq!(all.len(), 1, "{all:#?}");
    assert!(world.is_settled(&["w"]) && all[0].initialized && all[0].groups.len() == 1);
}

/// The writer wants one more group.
fn grow(world: &mut World) {
    let (id, mut known) = (world.volume, world.record());
    while known.groups.len() < 2 {
        let (epoch, expected_geometry) = (known.epoch, known.geometry_epoch);
        let wish = AddGroup { epoch, expected_geometry };
        match world.ask(|service| service.add_group(id, &wish)) {
            Ok(added) => assert_eq!((added.geometry_epoch, added.group.id), (2, 1)),
            Err(problem) => assert_eq!(problem.code, ProblemCode::Changed, "{problem:?}"),
        }
        known = world.record();
    }
    assert_eq!((known.groups.len(), known.geometry_epoch), (2, 2));
}

/// The writer's server has failed.
fn fail_over(world: &mut World) {
    let writer = world.cast.get_mut("w").expect("in the cast");
    "idle".clone_into(&mut writer.state);
    world.until("another writes", |world| world.is_settled(&["a", "b"]));
}

/// An operator wants `b` to write.
fn switch_over(world: &mut World) {
    let (id, wish) = (world.volume, SwitchOver { target: Some("b".to_owned()) });
    let wish = registry::fitness::SwitchRequest { switch: wish, force: false };
    let begun = world.ask(|service| service.switch_over(id, &wish)).expect("b is ready");
    assert_eq!((begun.from.as_str(), begun.to.as_str()), ("w", "b"));
    world.until("b writes", |world| world.is_settled(&["b"]));
}

/// A replica attaches: from the first answer on the volume keeps what it reads.
fn attach(world: &mut World) {
    let (id, at) = (world.volume, Lsn(800));
    let writer = world.cast.get_mut("w").expect("in the cast");
    (writer.low_water_mark, writer.vdl) = (Some(at), Some(Lsn(900)));
    world.beat("w");
    world.join_cast("c", InstanceRole::Replica);
    let first = world.cast["c"].clone();
    let answer = world.ask(|service| service.attach(id, first.clone())).expect("there is room");
    assert_eq!(answer.writer.and_then(|writer| writer.low_water_mark), Some(at));
    world.cast.get_mut("c").expect("in the cast").reads_from = Some(at);
    world.held = Some(at);
    (0..3).for_each(|_| world.round());
    let found = world.ask(|service| service.endpoints(id)).expect("it is there");
    assert!(found.replicas.iter().any(|one| one.name == "c" && one.ready), "{found:#?}");
}

/// A node is lost, and another of its zone gets its place.
fn replace(world: &mut World) {
    let lost = world.record().groups[0].members[0].node;
    let set = world.ask(|service| service.set_duty(lost.as_str(), Duty::Lost));
    assert_eq!(set.expect("its zone has another").duty, Duty::Lost);
    world.until("another has its place, and it has forgotten its copy", |world| {
        let handed_over = world.record().groups[0].holders().all(|member| member.node != lost);
        handed_over && replace::forgets(&world.leader().lock().state).is_empty()
    });
}

/// A volume is deleted for good.
fn delete(world: &mut World) {
    let id = world.volume;
    let left = world.ask(|service| service.delete(id, &DeleteVolume { force: true }));
    assert!(left.expect("it was there, or is gone").deleted);
    let gone = world.ask(|service| service.volume(id)).expect_err("gone");
    assert_eq!(gone.code, ProblemCode::Deleted);
    assert!(world.ask(|service| service.status(0).volumes).is_empty());
}

type Begin = fn(&Gauges) -> World;
type Work = fn(&mut World);

/// Does the work with these deaths; false when it was through before the last of them.
fn is_done(begin: Begin, work: Work, gauges: &Gauges, deaths: &[Death]) -> bool {
    let mut world = begin(gauges);
    {
        let mut fate = world.fate();
        (fate.steps, fate.deaths) = (0, deaths.to_vec());
    }
    work(&mut world);
    let fate = world.fate();
    fate.deaths.is_empty()
}

#[test]
fn whoever_leads_finishes_what_was_begun_whenever_the_leaders_before_have_died() {
    let gauges = Gauges::new(&Metrics::new("control", "test"));
    let works: [(&str, Begin, Work); 8] = [
        ("creation", World::new, create),
        ("growth", World::with_a_volume, grow),
        ("failover", World::with_a_volume, fail_over),
        ("switchover", World::with_a_volume, switch_over),
        ("attachment", World::with_a_volume, attach),
        ("replacement", World::with_a_volume, replace),
        ("deletion", World::with_a_volume, delete),
        ("rewind", rewind::with_a_restore, rewind::rewind_and_undo),
    ];
    // `make test` tries only every fourth step for the second death.
    let stride = if std::env::var_os("SIXFOLD_TEST_FULL").is_some() { 1 } else { 4 };
    for (name, begin, work) in works {
        let (mut steps, mut runs) = (0, 0);
        let mut with = |deaths: &[Death]| {
            runs += 1;
            is_done(begin, work, &gauges, deaths)
        };
        while with(&[Death { at: steps, done: false }]) {
            for first in [false, true].map(|done| Death { at: steps, done }) {
                let mut next = steps + 1;
                while with(&[first, Death { at: next, done: false }])
                    && with(&[first, Death { at: next, done: true }])
                {
                    next += stride;
                }
            }
            steps += 1;
        }
        println!("{name}: {steps} steps, {runs} runs");
        assert!(steps >= 3, "{name} has only {steps} steps");
    }
}
