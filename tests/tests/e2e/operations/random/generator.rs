//! Turns a seed into a sequence of operations. Pure: the sequence depends on nothing that happens while it runs.
//!
//! Each seed features one kind of operation, so any [`KINDS`]`.len()` consecutive seeds try every kind.

use std::cell::Cell;
use std::iter::{repeat_n, repeat_with};

use super::model::settings::{NEEDS_RESTART, REFUSED, RELOADED, WATCHED};
use super::model::{Model, NEW_VERSION, OLD_VERSION, TEMPLATE};
use super::operation::{Action, Name, Operation, Point, Region, SET_UP};
use super::scope::is_worth_trying;

/// Operations in a sequence, without those that only prepare or follow another.
const LENGTH: usize = 7;
/// One operation in so many is one that must be refused.
const REFUSED_ONE_IN: usize = 4;
/// Random arguments that are tried for a kind before another kind is chosen.
const DRAWS: usize = 24;

/// A name for the counts, a weight, and how to draw its arguments.
type Kind = (&'static str, usize, fn(&Generator, &Name) -> Action);

/// Cheap kinds and those that are seldom possible weigh more. Few seeds can afford an upgrade.
pub const KINDS: [Kind; 27] = [
    ("clone", 5, |draw, _| Action::Clone { to: draw.database() }),
    ("create cluster", 4, |draw, _| Action::Serve { instances: draw.instances() }),
    ("snapshot", 16, |draw, _| Action::Snapshot(draw.snapshot())),
    ("delete snapshot", 8, |draw, name| Action::DeleteSnapshot {
        snapshot: draw.snapshot(),
        holder: draw.pick(&draw.model.holders(name)).filter(|_| draw.one_in(2)),
    }),
    ("restore", 7, |draw, _| Action::Restore {
        point: if draw.one_in(14) { Point::Latest } else { draw.point() },
        to: draw.database(),
        is_lazy: draw.one_in(2),
    }),
    ("rewind", 13, |draw, _| Action::Rewind { point: draw.point(), is_lazy: draw.one_in(2) }),
    ("undo", 36, |draw, name| {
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
    ("unset parameter", 12, |draw, _| Action::Unset(WATCHED[draw.below(WATCHED.len())])),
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
    ("switchover", 45, |_, _| Action::Switchover),
    ("global failover", 14, |draw, _| Action::GlobalFailover { allows_loss: !draw.one_in(3) }),
    ("remove region", 16, |_, _| Action::RemoveRegion),
];

/// The kind that makes this one possible.
fn precondition(kind: &str) -> &str {
    match kind {
        "create cluster" => "clone",
        "delete snapshot" => "snapshot",
        "undo" | "delete volume" => "rewind",
        "unset parameter" => "set parameter",
        "start" => "stop",
        "wake" => "pause",
        "failover" => "add replica",
        "add region" | "switchover" | "global failover" | "remove region" => "create global",
        _ => kind,
    }
}

/// The operations of a seed.
pub fn sequence(seed: u64) -> Vec<Operation> {
    let featured = KINDS[(seed % KINDS.len() as u64) as usize].0;
    let mut generator = Generator {
        seed,
        random: seed.into(),
        model: Model::new(),
        operations: Vec::new(),
        wanted: None,
    };
    while !generator.fill(featured) {}
    generator.operations
}

pub struct Generator {
    seed: u64,
    random: Cell<u64>,
    /// The state after `operations`, without rows.
    model: Model,
    operations: Vec<Operation>,
    /// The featured kind, until it has succeeded.
    wanted: Option<&'static str>,
}

impl Generator {
    /// Draws a new sequence. Returns whether the featured kind succeeds in it.
    fn fill(&mut self, featured: &'static str) -> bool {
        (self.model, self.operations, self.wanted) = (Model::new(), Vec::new(), Some(featured));
        let first = Action::Clone { to: self.database_called('a') };
        self.push(SET_UP, Name::new(Region::East, TEMPLATE), first);
        // The operations before it give it something to keep.
        let featured_from = 1 + self.below(3);
        for position in 0..LENGTH {
            let wanted = self.wanted.filter(|_| position >= featured_from);
            let towards =
                |kind| self.draw(kind, false).or_else(|| self.draw(precondition(kind), false));
            let operation = wanted.and_then(towards).unwrap_or_else(|| self.next());
            self.push(operation.kind, operation.name, operation.action);
        }
        self.wanted.is_none()
    }

    /// Adds an operation, and those without which its result could not be checked.
    fn push(&mut self, kind: &'static str, name: Name, action: Action) {
        let operation = Operation { kind, name: name.clone(), action: action.clone() };
        let succeeds = self.model.refusal(&operation).is_none();
        self.model.apply(&operation, &[]);
        self.operations.push(operation);
        self.wanted.take_if(|wanted| succeeds && *wanted == kind);
        let serve = Action::Serve { instances: self.instances() };
        let serving = if kind == SET_UP { kind } else { "create cluster" };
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

    fn next(&self) -> Operation {
        let is_refused = self.one_in(REFUSED_ONE_IN);
        let weight = |kind: &Kind| if is_refused { kind.1.clamp(6, 12) } else { kind.1 };
        let lots: Vec<&str> =
            KINDS.iter().flat_map(|kind| repeat_n(kind.0, weight(kind))).collect();
        loop {
            if let Some(operation) = self.draw(lots[self.below(lots.len())], is_refused) {
                return operation;
            }
        }
    }

    /// An operation of this kind that must succeed, or be refused, if one is found.
    fn draw(&self, kind: &str, is_refused: bool) -> Option<Operation> {
        let (kind, _, action) = *KINDS.iter().find(|known| known.0 == kind)?;
        // Something that does not exist is the dullest reason for a refusal, and always possible.
        let may_be_dull = is_refused && self.one_in(8);
        let candidates = repeat_with(|| {
            let name = if may_be_dull && self.one_in(3) { self.missing() } else { self.name() };
            Operation { kind, action: action(self, &name), name }
        });
        candidates.take(DRAWS).find(|operation| {
            let fits = match self.model.refusal(operation) {
                Some(cause) => is_refused && (may_be_dull || cause != operation.name.text),
                None => !is_refused,
            };
            fits && is_worth_trying(&self.model, operation)
        })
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
        // Few sequences have one, so it is preferred.
        let undone = moments.iter().rfind(|step| self.model.is_undone(**step));
        if let Some(step) = undone.filter(|_| !self.one_in(3)) {
            return Point::Moment(*step);
        }
        match (self.below(12), self.pick(&moments)) {
            (0, _) => Point::BeforeBackup,
            (1, _) => Point::Future,
            (2, Some(step)) => Point::Moment(step),
            _ => Point::Snapshot(self.snapshot()),
        }
    }
}
