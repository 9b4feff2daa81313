//! A host that is half alive: two nodes and the writer work among themselves, and their connections to the others stay
//! open, but not everything gets through. A writer on another host must take over while that lasts.

use std::collections::BTreeSet;

use protocol::Rules;
use wire::{Message, frame};

use crate::instance::{Instance, Role};
use crate::net::End;
use crate::options::Options;
use crate::oracle::Violation;
use crate::rng::Rng;
use crate::run::{Failure, Outcome, guarded, settle, world};
use crate::world::World;

/// Until the first writer writes.
const BEGUN_MICROS: u64 = 400_000;
/// Time for two attempts at a recovery, and for commits.
const TAKEOVER_MICROS: u64 = 4_000_000;
const STEP_MICROS: u64 = 20_000;

/// What is wrong with a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// A large message to another host is lost, and so is everything behind it on that connection.
    LosesLargeOutgoing,
    /// The same from another host.
    LosesLargeIncoming,
    /// No other host hears it.
    Unheard,
    /// It hears no other host.
    Deaf,
    /// Its nodes' writes do not end. They still answer what needs no write.
    HungDisk,
    /// Its processes block on a log line, which only processes of earlier releases do.
    FullLogPipe,
}

impl Fault {
    /// Every fault.
    pub const ALL: [Fault; 6] = [
        Fault::LosesLargeOutgoing,
        Fault::LosesLargeIncoming,
        Fault::Unheard,
        Fault::Deaf,
        Fault::HungDisk,
        Fault::FullLogPipe,
    ];
}

/// A host with a fault.
pub(crate) struct SickHost {
    fault: Fault,
    ends: BTreeSet<End>,
    /// A longer message is large.
    small_bytes_max: usize,
    /// The ways on which a large message was lost.
    stuck: BTreeSet<(End, End)>,
}

impl SickHost {
    fn has(&self, end: End) -> bool {
        self.ends.contains(&end)
    }

    pub(crate) fn has_hung_disk(&self, node: usize) -> bool {
        self.fault == Fault::HungDisk && self.has(End::Node(node))
    }

    /// Whether some messages are lost on this way.
    pub(crate) fn is_lossy(&self, from: End, to: End) -> bool {
        let (leaves, enters) = (self.has(from) && !self.has(to), !self.has(from) && self.has(to));
        match self.fault {
            Fault::LosesLargeOutgoing | Fault::Unheard => leaves,
            Fault::LosesLargeIncoming | Fault::Deaf => enters,
            Fault::HungDisk | Fault::FullLogPipe => false,
        }
    }

    /// Whether this message is lost.
    fn loses(&mut self, from: End, to: End, message: &Message) -> bool {
        if !self.is_lossy(from, to) {
            return false;
        }
        let loses_all = matches!(self.fault, Fault::Unheard | Fault::Deaf);
        if loses_all || frame::encode(0, message).len() > self.small_bytes_max {
            self.stuck.insert((from, to));
        }
        self.stuck.contains(&(from, to))
    }
}

impl<R: Rules> World<R> {
    /// Delays of the copies of a message that arrive: none when it is lost.
    pub(crate) fn fate(&mut self, from: End, to: End, message: &Message) -> Vec<u64> {
        if self.sick.as_mut().is_some_and(|host| host.loses(from, to, message)) {
            return Vec::new();
        }
        self.net.fate(from, to, &self.options, &mut self.rng)
    }

    /// Tells a new instance's recovery if the one before has stalled, as the daemon does.
    pub(crate) fn note_stall(&self, instance: &mut Instance<R>) {
        let follows_stall = self.instances.last().is_some_and(|before| before.has_stalled)
            || (self.feigns_stalls && self.epoch.0.is_multiple_of(2));
        if let (Role::Opening(recovery), true) = (&mut instance.role, follows_stall) {
            recovery.follow_stalled_attempt();
        }
    }

    /// Keeps an instance from noticing that its connections to the sick host are dead.
    pub(crate) fn overlook_sick_host(&mut self, instance: usize) {
        let Some(host) = &self.sick else { return };
        for (node, name) in self.names.iter().enumerate() {
            if host.has(End::Node(node)) {
                self.instances[instance].overlook_silence(*name, self.now);
            }
        }
    }

    /// Puts two nodes and `writer` on a host that has this fault for at most `micros`.
    fn sicken(&mut self, fault: Fault, writer: Option<usize>, micros: u64) {
        let first = self.rng.below(self.nodes.len() as u64) as usize;
        let nodes = [first, (first + 1) % self.nodes.len()];
        self.trace.note("sicken", &[first as u64, fault as u64], || {
            format!("the host of nodes {nodes:?} has the fault {fault:?}")
        });
        if fault == Fault::FullLogPipe {
            nodes.into_iter().for_each(|node| self.nodes[node].paused_until = self.now + micros);
            if let Some(writer) = writer {
                self.instances[writer].paused_until = self.now + micros;
            }
        }
        let ends = nodes.into_iter().map(End::Node).chain(writer.map(End::Instance)).collect();
        let small_bytes_max = self.rng.between(180, 600) as usize;
        self.sick = Some(SickHost { fault, ends, small_bytes_max, stuck: BTreeSet::new() });
    }

    /// Begins the fault and a failover, in either order: the fault may strike at any step of the recovery.
    fn fail_over_from_sick_host(&mut self, fault: Fault, micros: u64) -> Result<(), Violation> {
        let writer = self.newest();
        if self.rng.chance(300) {
            self.open();
            let steps = self.rng.below(40_000);
            self.run(self.now + steps, |_| false)?;
            self.sicken(fault, writer, micros);
        } else {
            self.sicken(fault, writer, micros);
            let unnoticed = self.rng.below(300_000);
            self.run(self.now + unnoticed, |_| false)?;
            self.open();
        }
        Ok(())
    }

    /// Runs until the latest instance has promised records of its own, and replaces it whenever it gives up.
    fn take_over(&mut self, until: u64) -> Result<bool, Violation> {
        let mut goal = None;
        while self.now < until {
            self.run(self.now + STEP_MICROS, |_| false)?;
            match self.instances.last() {
                Some(latest) if latest.vdl().is_some() => {
                    let promised = self.oracle.promised();
                    if promised >= *goal.get_or_insert(promised + 10) {
                        return Ok(true);
                    }
                }
                Some(latest) if latest.alive() => {}
                _ => self.open(),
            }
        }
        Ok(false)
    }
}

/// Runs a seed whose only fault is this one, on the writer's host. Another writer must commit while it lasts.
///
/// # Errors
/// The first broken promise, or invariant.
pub fn run_half_alive<R: Rules>(seed: u64, fault: Fault) -> Result<Outcome, Box<Failure>> {
    let mut rng = Rng::new(seed);
    let options = Options::calm(&mut rng);
    guarded(seed, world::<R>(seed, rng, options, false)?, |world| {
        world.run(BEGUN_MICROS, |_| false)?;
        world.fail_over_from_sick_host(fault, 2 * TAKEOVER_MICROS)?;
        if !world.take_over(world.now + TAKEOVER_MICROS)? {
            return Err(Violation(format!("no commits beside a host with the fault {fault:?}")));
        }
        settle(world)
    })
}

/// Runs a seed with all of its own faults, and with one half-alive host after another. Every second recovery begins
/// as if the one before had stalled, so the checkers see every choice of members (`protocol` V250).
///
/// # Errors
/// The first broken promise, or invariant.
pub fn run_among_other_faults<R: Rules>(seed: u64) -> Result<Outcome, Box<Failure>> {
    let mut rng = Rng::new(seed);
    let options = Options::of(&mut rng);
    guarded(seed, world::<R>(seed, rng, options, false)?, |world| {
        world.feigns_stalls = true;
        while world.now < world.options.safety_micros {
            let fault = Fault::ALL[world.rng.below(Fault::ALL.len() as u64) as usize];
            let [healthy, sick] = [300_000, 900_000].map(|most| world.rng.below(most));
            world.run(world.now + healthy, |_| false)?;
            world.fail_over_from_sick_host(fault, sick)?;
            world.run(world.now + sick, |_| false)?;
            world.sick = None;
        }
        settle(world)
    })
}
