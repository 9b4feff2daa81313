//! One writer after another, each scenario played at every step, for every set of nodes or in every order, instead of
//! at random. There are no other faults, and the checkers are those of every run.

use protocol::Rules;

use crate::instance::Role;
use crate::net::End;
use crate::options::Options;
use crate::oracle::Violation;
use crate::rng::Rng;
use crate::run::{Failure, Outcome, failure, guarded, promised_in, settle, world};
use crate::world::World;

/// Until the first writer writes.
const BEGUN_MICROS: u64 = 400_000;
/// Longest wait for something that happens soon.
const SOON_MICROS: u64 = 1_000_000;
/// How long a node is down while others are upgraded, say: too short for gossip to fill in much.
const OUTAGE_MICROS: u64 = 30_000;

/// Which way a cut off instance still has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Nobody hears it, and it hears nobody.
    None,
    /// It is heard.
    Out,
    /// It hears.
    In,
}

/// What a scenario does to an instance between two of its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stroke {
    /// It is killed.
    Kill,
    /// Another one begins to open the volume, and it goes on.
    Overtake,
}

impl<R: Rules> World<R> {
    /// After each message that an instance has sent or taken.
    pub(crate) fn strike_between(&mut self, instance: usize) {
        let newest = self.newest() == Some(instance);
        let Some((left, stroke)) = self.stroke.as_mut().filter(|_| newest) else { return };
        *left = left.saturating_sub(1);
        if *left > 0 {
            return;
        }
        let stroke = *stroke;
        self.stroke = None;
        match stroke {
            Stroke::Kill => self.instances[instance].role = Role::Dead,
            Stroke::Overtake => self.open(),
        }
    }
}

/// A world in which somebody writes; what follows differs from step to step.
fn begun<R: Rules>(seed: u64, step: u64) -> Result<World<R>, Box<Failure>> {
    let mut rng = Rng::new(seed);
    let options = Options::calm(&mut rng);
    let mut world: World<R> = world(seed, rng, options, false)?;
    world.run(BEGUN_MICROS, |_| false).map_err(|Violation(what)| failure(seed, &world, what))?;
    world.rng = Rng::new(seed ^ step << 32);
    // The nemesis does nothing, and mends nothing.
    world.calm = true;
    Ok(world)
}

/// Whether the newest instance writes.
fn writes<R: Rules>(world: &World<R>) -> bool {
    world.newest().and_then(|newest| world.instances[newest].vdl()).is_some()
}

/// Lets the newest instance be struck after so many messages, if it is not `through` before; whether it was.
fn strike<R: Rules>(
    world: &mut World<R>,
    after: u64,
    stroke: Stroke,
    through: impl Fn(&World<R>) -> bool,
) -> Result<bool, Violation> {
    world.stroke = Some((after, stroke));
    world.run(world.now + SOON_MICROS, |world| world.stroke.is_none() || through(world))?;
    Ok(world.stroke.take().is_none())
}

fn crash_up_to_two<R: Rules>(world: &mut World<R>) {
    for _ in 0..world.rng.below(3) {
        let node = world.rng.below(world.nodes.len() as u64) as usize;
        world.crash(node, false, None);
    }
}

/// The writer is killed after its `step`-th message, sent or taken; up to two nodes are down when the volume is
/// opened again.
///
/// # Errors
/// The first broken promise, or invariant.
pub fn run_killed<R: Rules>(seed: u64, step: u64) -> Result<Outcome, Box<Failure>> {
    guarded(seed, begun::<R>(seed, step)?, |world| {
        if !strike(world, step, Stroke::Kill, |_| false)? {
            return Err(Violation("the writer says and hears nothing".to_owned()));
        }
        crash_up_to_two(world);
        world.open();
        settle(world)
    })
}

/// The opening of the volume is cut off after its `step`-th message, and so is the one after it, each time with other
/// nodes down; false when opening took fewer steps.
///
/// # Errors
/// The first broken promise, or invariant.
pub fn run_interrupted<R: Rules>(seed: u64, step: u64) -> Result<bool, Box<Failure>> {
    let mut reached = true;
    guarded(seed, begun::<R>(seed, step)?, |world| {
        for _ in 0..2 {
            world.kill_newest();
            for node in 0..world.nodes.len() {
                world.restart(node)?;
            }
            crash_up_to_two(world);
            world.open();
            reached &= strike(world, step, Stroke::Kill, writes)?;
        }
        settle(world)
    })?;
    Ok(reached)
}

/// Two instances become the writer at once, beside the one that is: the second begins after the `step`-th message of
/// the first, and both go on. False when the first had fewer to say.
///
/// # Errors
/// The first broken promise, or invariant.
pub fn run_raced<R: Rules>(seed: u64, step: u64) -> Result<bool, Box<Failure>> {
    let mut reached = false;
    guarded(seed, begun::<R>(seed, step)?, |world| {
        world.open();
        reached = strike(world, step, Stroke::Overtake, writes)?;
        world.run(world.now + SOON_MICROS / 2, |_| false)?;
        settle(world)
    })?;
    Ok(reached)
}

/// The writer reaches only some nodes, in one way or none; another one opens the volume, which reaches four.
/// It must write, whatever the first one hears or says.
///
/// # Errors
/// The first broken promise, or invariant.
pub fn run_divided<R: Rules>(
    seed: u64,
    old: &[usize],
    way: Way,
    new: &[usize],
) -> Result<Outcome, Box<Failure>> {
    guarded(seed, begun::<R>(seed, 0)?, |world| {
        let first = End::Instance(world.instances.len() - 1);
        for node in (0..world.nodes.len()).filter(|node| !old.contains(node)).map(End::Node) {
            if way != Way::Out {
                world.net.cut(first, node);
            }
            if way != Way::In {
                world.net.cut(node, first);
            }
        }
        world.run(world.now + SOON_MICROS / 10, |_| false)?;
        world.open();
        let second = world.instances.len() - 1;
        for node in (0..world.nodes.len()).filter(|node| !new.contains(node)).map(End::Node) {
            world.net.cut(End::Instance(second), node);
            world.net.cut(node, End::Instance(second));
        }
        let opened = |world: &World<R>| world.instances[second].vdl().is_some();
        if !world.run(world.now + SOON_MICROS, opened)? || promised_in(world, SOON_MICROS / 4)? == 0
        {
            return Err(Violation("whoever reaches four nodes does not write".to_owned()));
        }
        settle(world)
    })
}

/// Each node is down for a while, one after another in this order while a writer writes, so that each has missed
/// something else; then the writer dies, and two nodes stay away.
///
/// # Errors
/// The first broken promise, or invariant.
pub fn run_rolling<R: Rules>(
    seed: u64,
    order: &[usize],
    away: [usize; 2],
) -> Result<Outcome, Box<Failure>> {
    guarded(seed, begun::<R>(seed, 0)?, |world| {
        for node in order {
            world.crash(*node, false, Some(2 * OUTAGE_MICROS));
            // The next one goes before this one is back.
            world.run(world.now + OUTAGE_MICROS, |_| false)?;
        }
        world.kill_newest();
        world.held_down.extend(away);
        away.into_iter().for_each(|node| world.crash(node, false, None));
        world.open();
        match world.run(world.now + SOON_MICROS, writes)? {
            true => settle(world),
            false => Err(Violation("four nodes do not open the volume".to_owned())),
        }
    })
}
