//! Failovers in a small random world: instances die, hang and come back, answers are late or lost, and the
//! process that decides dies between any two steps, or goes on beside its successor. Each seed is a run.
//!
//! Always: an epoch has one writer, and who writes was told to or was already there. In the end, when nothing
//! more breaks: somebody writes, and nobody is told anything any more.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use registry::{InstanceHeartbeat, InstanceRole, Order, WriterHeard};
use types::NodeId;

use super::*;
use crate::fixtures::{VOLUME, volume};
use crate::store::state::State;

const STEP_MS: u64 = 50;
/// While things break, and long enough after it for everything to settle.
const TROUBLE_MS: u64 = 60_000;
const CALM_MS: u64 = 30_000;

struct Instance {
    beat: InstanceHeartbeat,
    /// Dead or hung until then; who died has forgotten everything.
    away_until: u64,
    /// An order on its way, and when it arrives.
    order: Option<(u64, Order)>,
    /// When a takeover or an orderly stop is done.
    done_at: Option<u64>,
    next_beat: u64,
}

/// One process that decides: what it knows dies with it.
struct Leader {
    heartbeats: Heartbeats,
    beats: BTreeMap<String, InstanceHeartbeat>,
}

struct World {
    random: u64,
    begun: Instant,
    now: u64,
    state: State,
    instances: Vec<Instance>,
    /// The newest one is the real one; one before it may not know yet.
    leaders: Vec<Leader>,
    /// Who opened which epoch.
    opened: BTreeMap<u64, String>,
    /// The epoch whose writer the nodes have heard last, and when.
    heard: (u64, u64),
}

impl World {
    fn new(seed: u64) -> World {
        let writer = Some("i0".to_owned());
        let volume = VolumeRecord { epoch: 1, timeline: 1, writer, ..volume() };
        let instance = |number: u8| {
            let role = if number == 0 { InstanceRole::Writer } else { InstanceRole::Replica };
            let first = InstanceHeartbeat::first(format!("i{number}"), role, VOLUME);
            let beat = InstanceHeartbeat { epoch: 1, state: "ready".to_owned(), ..first };
            Instance { beat, away_until: 0, order: None, done_at: None, next_beat: 0 }
        };
        let volumes = [volume].into_iter().collect();
        let (random, begun) = (seed * 2 + 1, Instant::now());
        let (now, leaders, opened) = (0, Vec::new(), [(1, "i0".to_owned())].into());
        let state = State { volumes, ..State::default() };
        let instances = (0..4).map(instance).collect();
        World { random, begun, now, state, instances, leaders, opened, heard: (1, 0) }
    }

    fn one_in(&mut self, chances: u64) -> bool {
        self.below(chances) == 0
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        (self.random >> 11) % bound
    }

    fn at(&self) -> Instant {
        self.begun + Duration::from_millis(self.now)
    }

    fn volume(&self) -> &VolumeRecord {
        &self.state.volumes[&VOLUME]
    }

    fn new_leader(&mut self) {
        let leader = Leader { heartbeats: Heartbeats::new(self.at()), beats: BTreeMap::new() };
        self.leaders.push(leader);
        let old = self.leaders.len().saturating_sub(2);
        self.leaders.drain(..old);
    }

    /// One moment: what breaks, what instances do, what is decided.
    fn step(&mut self, trouble: bool) {
        self.now += STEP_MS;
        if self.leaders.is_empty() || (trouble && self.one_in(100)) {
            self.new_leader();
        }
        if trouble && self.one_in(200) {
            self.wish();
        }
        for index in 0..self.instances.len() {
            if trouble && self.one_in(300) {
                self.strike(index);
            }
            if self.instances[index].away_until <= self.now {
                self.act(index);
            }
        }
        if !trouble && self.leaders.len() > 1 {
            self.leaders.remove(0);
        }
        self.hear_nodes();
        for index in 0..self.leaders.len() {
            self.decide(index);
        }
    }

    fn strike(&mut self, index: usize) {
        let (hangs, long) = (self.one_in(2), self.below(8_000));
        let (now, instance) = (self.now, &mut self.instances[index]);
        instance.away_until = now + long;
        if !hangs {
            (instance.order, instance.done_at) = (None, None);
            // It comes back without a server, and is made a replica of whoever writes.
            (instance.beat.state, instance.beat.role) = ("idle".to_owned(), InstanceRole::Replica);
            instance.beat.epoch = 0;
        }
    }

    fn wish(&mut self) {
        let to = format!("i{}", self.below(4));
        let mut volume = self.volume().clone();
        if volume.writer.as_ref() != Some(&to) {
            volume.switch = Some(SwitchRecord { to, epoch: volume.epoch });
            self.state.apply(Change::Volume(volume));
        }
    }

    /// What an instance that runs does in a moment.
    fn act(&mut self, index: usize) {
        let (epoch, writer) = (self.volume().epoch, self.volume().writer.clone());
        let (now, delay, lost) = (self.now, self.below(400), self.one_in(10));
        let instance = &mut self.instances[index];
        let is_writer = writer.as_ref() == Some(&instance.beat.name);
        if instance.done_at.is_some_and(|at| at <= now) {
            instance.done_at = None;
            let done = if instance.beat.state == "stopping" { "retired" } else { "ready" };
            instance.beat.state = done.to_owned();
        }
        // Whoever wrote last and comes back goes on at once (`daemon` D34).
        if is_writer && (instance.beat.epoch, instance.beat.state.as_str()) == (0, "idle") {
            return self.obey(index, Order::TakeOver { epoch }, delay);
        }
        let instance = &mut self.instances[index];
        // Whoever is no writer follows the one there is: a fenced one, and one without a server.
        if !is_writer && instance.done_at.is_none() && instance.beat.state != "ready" {
            instance.beat.role = InstanceRole::Replica;
            (instance.beat.state, instance.done_at) = ("starting".to_owned(), Some(now + 500));
        }
        if !is_writer && instance.beat.role == InstanceRole::Writer {
            (instance.beat.role, instance.beat.epoch) = (InstanceRole::Replica, epoch);
        }
        if let Some((_, order)) = instance.order.take_if(|(at, _)| *at <= now) {
            self.obey(index, order, delay);
        }
        let instance = &mut self.instances[index];
        if instance.next_beat > now {
            return;
        }
        instance.next_beat = now + 250;
        let (beat, name) = (instance.beat.clone(), instance.beat.name.clone());
        for leader in &mut self.leaders {
            leader.heartbeats.heard(&name);
            leader.beats.insert(name.clone(), beat.clone());
            if let Some(order) = leader.heartbeats.order(&name).filter(|_| !lost) {
                instance.order.get_or_insert((now + delay, order));
            }
        }
    }

    fn obey(&mut self, index: usize, order: Order, delay: u64) {
        let mut volume = self.volume().clone();
        let instance = &mut self.instances[index];
        match order {
            Order::TakeOver { epoch } if epoch == volume.epoch => {
                volume.epoch += 1;
                (volume.writer, volume.switch) = (Some(instance.beat.name.clone()), None);
                instance.beat.role = InstanceRole::Writer;
                (instance.beat.epoch, instance.beat.state) = (volume.epoch, "opening".to_owned());
                instance.done_at = Some(self.now + 200 + delay);
                let before = self.opened.insert(volume.epoch, instance.beat.name.clone());
                assert_eq!(before, None, "epoch {} is opened twice", volume.epoch);
                self.state.apply(Change::Volume(volume));
            }
            Order::Retire { epoch }
                if (epoch, "ready") == (instance.beat.epoch, instance.beat.state.as_str()) =>
            {
                instance.beat.state = "stopping".to_owned();
                instance.done_at = Some(self.now + delay);
            }
            // The epoch has moved on: the order was late.
            Order::TakeOver { .. } | Order::Retire { .. } => {}
        }
    }

    /// Three nodes hear whoever writes while it runs, and tell of it.
    fn hear_nodes(&mut self) {
        let volume = self.volume();
        let writer = self.instances.iter().find(|i| Some(&i.beat.name) == volume.writer.as_ref());
        let (epoch, writer) = (volume.epoch, writer.expect("one of them"));
        if writer.beat.epoch == epoch && writer.away_until <= self.now {
            self.heard = (epoch, self.now);
        }
        let (epoch, heard_ms_ago) = (self.heard.0, self.now - self.heard.1);
        let heard = WriterHeard { volume: VOLUME, epoch, heard_ms_ago, connected: true };
        for node in ["a1", "b1", "c1"] {
            let node: NodeId = node.parse().expect("valid");
            self.leaders
                .iter_mut()
                .for_each(|l| l.heartbeats.told(node, std::slice::from_ref(&heard), true));
        }
    }

    fn decide(&mut self, index: usize) {
        let at = self.at();
        let (volume, leader) = (&self.state.volumes[&VOLUME], &mut self.leaders[index]);
        leader.heartbeats.tick(at);
        let step = super::decide(&Scene::new(volume, leader.beats.values(), &leader.heartbeats));
        let mut orders = BTreeMap::new();
        match step {
            Step::Rest => {}
            Step::Tell { to, order, .. } => drop(orders.insert(to, (VOLUME, order))),
            Step::GiveUp { .. } => {
                let dropped = VolumeRecord { switch: None, ..volume.clone() };
                self.state.apply(Change::Volume(dropped));
            }
        }
        leader.heartbeats.give(orders);
    }

    fn is_settled(&self) -> bool {
        let volume = self.volume();
        let writer = self.instances.iter().find(|i| Some(&i.beat.name) == volume.writer.as_ref());
        let works = writer.is_some_and(|writer| {
            (writer.beat.epoch, writer.beat.state.as_str()) == (volume.epoch, "ready")
        });
        works && volume.switch.as_ref().is_none_or(|wish| wish.epoch != volume.epoch)
    }
}

#[test]
fn whoever_dies_when_one_instance_writes_each_epoch_and_in_the_end_one_does() {
    let mut takeovers = 0;
    for seed in 0..300 {
        let mut world = World::new(seed);
        while world.now < TROUBLE_MS {
            world.step(true);
        }
        while world.now < TROUBLE_MS + CALM_MS {
            world.step(false);
        }
        assert!(world.is_settled(), "seed {seed}: {:?}", world.volume());
        let epoch = world.volume().epoch;
        for _ in 0..100 {
            world.step(false);
        }
        assert_eq!(world.volume().epoch, epoch, "seed {seed}: it does not come to rest");
        takeovers += epoch - 1;
    }
    assert!(takeovers > 1_000, "only {takeovers} takeovers: nothing was tested");
}
