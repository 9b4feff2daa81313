//! Turns a seed into a sequence of operations. Pure: the sequence depends on nothing that happens while it runs.
//!
//! Each seed features one kind of operation, so any [`KINDS`]`.len()` consecutive seeds try every kind.

use std::cell::Cell;

use super::model::settings::{NEEDS_RESTART, REFUSED, RELOADED};
use super::model::{Model, NEW_VERSION, OLD_VERSION, TEMPLATE};
use super::operation::{Action, Name, Operation, Point, Region};
use super::scope::is_worth_trying;

/// Operations in a sequence, without those that only prepare or follow another.
const LENGTH: usize = 7;
/// One operation in so many is one that must be refused.
const REFUSED_ONE_IN: usize = 4;
/// Random arguments that are tried for a kind before another kind is chosen.
const DRAWS: usize = 24;
/// Added to the featured kind's weight until the sequence has it.
const FEATURED_WEIGHT: usize = 60;

/// A name for the counts, a weight, and how to draw its arguments.
type Kind = (&'static str, usize, fn(&Generator, &Name) -> Action);

/// Cheap kinds and those that are seldom possible weigh more. Few seeds can afford an upgrade.
pub const KINDS: [Kind; 27] = [
    ("clone", 5, |draw, _| Action::Clone { to: draw.database() }),
    ("create cluster", 4, |draw, _| Action::Serve { instances: draw.instances() }),
    ("snapshot", 12, |draw, _| Action::Snapshot(draw.snapshot())),
    ("delete snapshot", 6, |draw, name| Action::DeleteSnapshot {
        snapshot: draw.snapshot(),
        holder: draw.pick(&draw.model.holders(name)).filter(|_| draw.one_in(2)),
    }),
    ("restore", 7, |draw, _| Action::Restore {
        point: if draw.one_in(6) { Point::Latest } else { draw.point() },
        to: draw.database(),
        is_lazy: draw.one_in(2),
    }),
    ("rewind", 12, |draw, _| Action::Rewind { point: draw.point(), is_lazy: draw.one_in(2) }),
    ("undo", 24, |draw, name| {
        let kept = draw.pick(&draw.model.holders(name)).filter(|_| draw.one_in(2));
        Action::Undo { to: kept.map(|index| draw.model.volumes[index].name.text.clone()) }
    }),
    ("delete cluster", 4, |draw, _| Action::DeleteCluster { keeps_volume: draw.one_in(2) }),
    ("delete volume", 6, |_, _| Action::DeleteVolume),
    ("upgrade", 1, |draw, _| Action::Upgrade {
        to: if draw.one_in(2) { OLD_VERSION } else { NEW_VERSION },
    }),
    ("rotate key", 3, |_, _| Action::RotateKey),
    ("set parameter", 14, |draw, _| {
        let all = [&RELOADED[..], &[NEEDS_RESTART; 2], &REFUSED].concat();
        Action::Set(all[draw.below(all.len())])
    }),
    ("unset parameter", 6, |draw, name| {
        let cluster = draw.model.clusters.get(name);
        let set: Vec<_> = cluster.iter().flat_map(|of| of.parameters.keys().copied()).collect();
        Action::Unset(draw.pick(&set).unwrap_or("work_mem"))
    }),
    ("alter system", 12, |draw, _| {
        let all = [&RELOADED[..], &REFUSED].concat();
        Action::AlterSystem(all[draw.below(all.len())])
    }),
    ("limit", 2, |draw, _| Action::Limit { gigabytes: 2 + draw.below(8) as u64 }),
    ("stop", 3, |_, _| Action::Stop),
    ("start", 30, |_, _| Action::Start),
    ("pause", 2, |_, _| Action::Pause),
    ("wake", 40, |_, _| Action::Wake),
    ("reboot", 3, |_, _| Action::Reboot),
    ("add replica", 2, |_, _| Action::AddReplica),
    ("failover", 10, |_, _| Action::Failover),
    ("create global", 2, |_, _| Action::CreateGlobal),
    ("add region", 6, |_, _| Action::AddRegion),
    ("switchover", 30, |_, _| Action::Switchover),
    ("global failover", 10, |draw, _| Action::GlobalFailover { allows_loss: !draw.one_in(3) }),
    ("remove region", 16, |_, _| Action::RemoveRegion),
];

/// The operations of a seed.
pub fn sequence(seed: u64) -> Vec<Operation> {
    let featured = KINDS[(seed % KINDS.len() as u64) as usize].0;
    let mut generator =
        Generator { seed, random: seed.into(), model: Model::new(), operations: Vec::new() };
    while !generator.fill(featured) {}
    generator.operations
}

pub struct Generator {
    seed: u64,
    random: Cell<u64>,
    /// The state after `operations`, without rows.
    model: Model,
    operations: Vec<Operation>,
}

impl Generator {
    /// Draws a new sequence. Returns whether the featured kind succeeds in it, with operations after it.
    fn fill(&mut self, featured: &'static str) -> bool {
        (self.model, self.operations) = (Model::new(), Vec::new());
        let first = Action::Clone { to: self.database_called('a') };
        self.push("set-up", Name::new(Region::East, TEMPLATE), first);
        let mut wanted = Some(featured);
        for remaining in (0..LENGTH).rev() {
            if remaining == 1 && wanted.is_some() {
                return false;
            }
            // The first operations give it something to keep.
            let operation = self.next(wanted.filter(|_| remaining < LENGTH - 2));
            let succeeds = self.model.refusal(&operation).is_none();
            wanted = wanted.filter(|kind| !succeeds || *kind != operation.kind);
            self.push(operation.kind, operation.name, operation.action);
        }
        true
    }

    /// Adds an operation, and those without which its result could not be checked.
    fn push(&mut self, kind: &'static str, name: Name, action: Action) {
        let operation = Operation { kind, name: name.clone(), action: action.clone() };
        let succeeds = self.model.refusal(&operation).is_none();
        self.model.apply(&operation, &[]);
        self.operations.push(operation);
        let serve = Action::Serve { instances: self.instances() };
        let serving = if kind == "set-up" { kind } else { "create cluster" };
        match action {
            _ if !succeeds => {}
            Action::Clone { to } | Action::Restore { to, .. } => {
                self.push(serving, Name::new(name.region, &to), serve);
            }
            Action::CreateGlobal => {
                self.push("add region", name.in_region(name.region.other()), Action::AddRegion);
            }
            Action::AddRegion => self.push(serving, name, Action::Serve { instances: 1 }),
            _ => {}
        }
    }

    fn next(&self, wanted: Option<&str>) -> Operation {
        let is_refused = self.one_in(REFUSED_ONE_IN);
        let weight = |&(kind, weight, _): &Kind| match kind {
            // Refusals are cheap.
            _ if is_refused => weight.clamp(4, 8),
            _ if Some(kind) == wanted => weight + FEATURED_WEIGHT,
            _ => weight,
        };
        loop {
            let mut rest = self.below(KINDS.iter().map(weight).sum());
            let chosen = KINDS.iter().find(|kind| {
                let is_chosen = rest < weight(kind);
                rest = rest.saturating_sub(weight(kind));
                is_chosen
            });
            let (kind, _, draw) = *chosen.expect("the number is below the sum");
            // A name that never existed is the dullest reason for a refusal.
            let is_missing = is_refused && self.one_in(8);
            for _ in 0..DRAWS {
                let name = if is_missing { self.missing() } else { self.name() };
                let operation = Operation { kind, action: draw(self, &name), name };
                if self.model.refusal(&operation).is_some() == is_refused
                    && is_worth_trying(&self.model, &operation)
                {
                    return operation;
                }
            }
        }
    }

    /// SplitMix64.
    fn below(&self, bound: usize) -> usize {
        let mut mixed = self.random.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.random.set(mixed);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    fn one_in(&self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Clone>(&self, all: &[T]) -> Option<T> {
        all.get(self.below(all.len().max(1))).cloned()
    }

    fn database_called(&self, letter: char) -> String {
        format!("s{}-{letter}", self.seed)
    }

    fn database(&self) -> String {
        self.database_called(['a', 'b', 'c'][self.below(3)])
    }

    fn missing(&self) -> Name {
        Name::new(Region::East, &self.database_called('x'))
    }

    /// A name that a volume has or had, now and then in the other region.
    fn name(&self) -> Name {
        let name = &self.model.volumes[1 + self.below(self.model.volumes.len() - 1)].name;
        let name = if self.one_in(2) { name.clone() } else { name.base() };
        let is_global = self.model.globals.contains_key(&name.text);
        if is_global && self.one_in(4) { name.in_region(name.region.other()) } else { name }
    }

    fn instances(&self) -> usize {
        if self.one_in(4) { 2 } else { 1 }
    }

    fn snapshot(&self) -> String {
        ["monday", "tuesday"][self.below(2)].to_owned()
    }

    fn point(&self) -> Point {
        let moments: Vec<usize> = self.model.moments.keys().copied().collect();
        match (self.below(10), self.pick(&moments)) {
            (0, _) => Point::BeforeBackup,
            (1, _) => Point::Future,
            (2..=3, Some(step)) => Point::Moment(step),
            _ => Point::Snapshot(self.snapshot()),
        }
    }
}
