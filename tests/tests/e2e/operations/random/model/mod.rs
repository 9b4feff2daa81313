//! What each name must contain, and which settings it must have, according to the manual. Pure.
//!
//! [`refusals`] says which operations must be refused, and [`effects`] what the others do.

mod effects;
mod refusals;
pub mod rows;
pub mod settings;

use std::collections::{BTreeMap, BTreeSet};

use self::rows::Rows;
use self::settings::{Recorded, Settings, Value};
use super::operation::{Action, Name, Operation, Point, Region};

/// The volume that every sequence begins by cloning.
pub const TEMPLATE: &str = "main";
pub const OLD_VERSION: u32 = 15;
pub const NEW_VERSION: u32 = 18;

/// What goes with a volume into its copies.
#[derive(Clone, Debug)]
pub struct Contents {
    pub rows: Rows,
    pub version: u32,
    /// From `ALTER SYSTEM`.
    pub altered: Settings,
    pub recorded: BTreeMap<&'static str, Recorded>,
}

#[derive(Clone, Debug)]
pub struct Volume {
    pub name: Name,
    /// The first of the volumes that have passed its name on to each other.
    pub database: usize,
    /// Its snapshots outlive it.
    pub is_deleted: bool,
    pub is_lazy: bool,
    /// Unknown if absent.
    pub limit_gigabytes: Option<u64>,
    pub contents: Contents,
    pub snapshots: BTreeMap<String, Contents>,
    /// Its snapshots that were deleted by name while another volume had one of that name.
    pub dropped: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Running,
    Stopped,
    Paused,
}

#[derive(Clone, Debug)]
pub struct Cluster {
    /// The step that created it.
    pub id: usize,
    pub state: State,
    pub instances: usize,
    pub pauses: bool,
    pub parameters: Settings,
    /// The inherited parameters that were unset.
    pub discarded: BTreeSet<&'static str>,
    /// What it has run with since all its instances were last started.
    pub earlier: BTreeSet<(&'static str, Value)>,
}

/// A global database has the name of its volumes.
#[derive(Clone, Copy, Debug)]
pub struct Global {
    pub primary: Region,
    pub has_secondary: bool,
}

/// What a volume had when a step's command was started.
#[derive(Clone, Debug)]
pub struct Moment {
    pub volume: usize,
    pub contents: Contents,
}

#[derive(Clone, Debug)]
pub struct Model {
    /// The number of steps so far.
    pub step: usize,
    /// All that there have been, oldest first. Others refer to them by their index.
    pub volumes: Vec<Volume>,
    pub clusters: BTreeMap<Name, Cluster>,
    pub globals: BTreeMap<String, Global>,
    pub moments: BTreeMap<usize, Moment>,
    /// The last number in the name of a volume that was set aside.
    set_aside: BTreeMap<Name, u32>,
}

impl Model {
    pub fn new() -> Model {
        let mut model = Model {
            step: 0,
            volumes: Vec::new(),
            clusters: BTreeMap::new(),
            globals: BTreeMap::new(),
            moments: BTreeMap::new(),
            set_aside: BTreeMap::new(),
        };
        let empty = Contents {
            rows: Rows::default(),
            version: OLD_VERSION,
            altered: Settings::new(),
            recorded: BTreeMap::new(),
        };
        model.add(Name::new(Region::East, TEMPLATE), empty);
        model
    }

    /// The volume that has this name now.
    pub fn find(&self, name: &Name) -> Option<usize> {
        self.volumes.iter().position(|volume| !volume.is_deleted && volume.name == *name)
    }

    /// The volumes that have had this name, oldest first.
    pub fn holders(&self, name: &Name) -> Vec<usize> {
        let had_it = |volume: &Volume| volume.name == *name || volume.name.base() == *name;
        (0..self.volumes.len()).filter(|&index| had_it(&self.volumes[index])).collect()
    }

    /// Whether a step's moment lies between a rewind and its undoing.
    pub fn is_undone(&self, step: usize) -> bool {
        self.volumes[self.moments[&step].volume].name.text.contains(".undone-")
    }

    pub fn state(&self, name: &Name) -> Option<State> {
        self.clusters.get(name).map(|cluster| cluster.state)
    }

    /// The global database that this volume is a member of.
    pub fn global(&self, name: &Name) -> Option<Global> {
        let global = self.globals.get(&name.text).copied();
        global.filter(|global| global.has_secondary || global.primary == name.region)
    }

    /// Where what is sent to this name's writer endpoint is written.
    pub fn primary(&self, name: &Name) -> Name {
        name.in_region(self.global(name).map_or(name.region, |global| global.primary))
    }

    /// The cluster through whose writer endpoint the client writes during an operation.
    pub fn written_during(&self, operation: &Operation) -> Option<Name> {
        let name = operation.name.base();
        let name = match operation.action {
            Action::AddRegion | Action::RemoveRegion => {
                name.in_region(self.globals.get(&name.text).map_or(name.region, |of| of.primary))
            }
            _ => name,
        };
        (self.state(&name) == Some(State::Running)).then_some(name)
    }

    pub fn running(&self) -> Vec<Name> {
        let names = self.clusters.keys();
        names.filter(|name| self.state(name) == Some(State::Running)).cloned().collect()
    }

    /// The volumes of this name that have such a snapshot, oldest first.
    fn snapshot_holders(&self, name: &Name, snapshot: &str) -> Vec<usize> {
        let mut holders = self.holders(name);
        holders.retain(|&index| self.volumes[index].snapshots.contains_key(snapshot));
        holders
    }

    /// The volume whose snapshot a restore takes (`admin` O6).
    fn holder_to_restore(&self, name: &Name, snapshot: &str) -> Option<usize> {
        let holders = self.snapshot_holders(name, snapshot);
        let newest = *holders.last()?;
        let is_clear = holders.len() == 1 || !self.volumes[newest].name.text.contains(".undone-");
        self.find(name).filter(|live| holders.contains(live)).or(is_clear.then_some(newest))
    }

    /// The volume whose snapshot a deletion takes (`admin` O6).
    fn holder_to_delete(&self, name: &Name, snapshot: &str, by_id: Option<usize>) -> Option<usize> {
        let holders = self.snapshot_holders(name, snapshot);
        let only = holders.first().copied().filter(|_| holders.len() == 1);
        match by_id.or(self.find(name)) {
            Some(volume) if holders.contains(&volume) => Some(volume),
            Some(live) => only.filter(|&earlier| {
                let (live, earlier) = (&self.volumes[live], &self.volumes[earlier]);
                by_id.is_none()
                    && earlier.database == live.database
                    && !live.dropped.contains(snapshot)
            }),
            None => only,
        }
    }

    /// What an earlier point of a name's backup has.
    pub fn contents_at(&self, name: &Name, point: &Point) -> Option<&Contents> {
        match point {
            Point::Snapshot(snapshot) => {
                self.volumes[self.holder_to_restore(name, snapshot)?].snapshots.get(snapshot)
            }
            Point::Moment(step) => self.moments.get(step).map(|moment| &moment.contents),
            Point::Latest | Point::BeforeBackup | Point::Future => None,
        }
    }

    /// The volume that an undo returns to.
    pub fn undo_target(&self, name: &Name, to: Option<&str>) -> Option<usize> {
        let find = |text: &str| self.find(&Name::new(name.region, text));
        match to {
            Some(to) => find(to).filter(|_| to.starts_with(&format!("{}.", name.text))),
            None => (1..=*self.set_aside.get(name)?)
                .rev()
                .find_map(|number| find(&format!("{}.before-{number}", name.text))),
        }
    }

    fn add(&mut self, name: Name, contents: Contents) -> usize {
        self.volumes.push(Volume {
            name,
            database: self.volumes.len(),
            is_deleted: false,
            is_lazy: false,
            limit_gigabytes: None,
            contents,
            snapshots: BTreeMap::new(),
            dropped: BTreeSet::new(),
        });
        self.volumes.len() - 1
    }
}
