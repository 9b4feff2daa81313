//! What the generator chooses, the model judges and the executor runs.

use std::fmt;

/// One of the installation's two regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Region {
    East,
    West,
}

impl Region {
    pub const BOTH: [Region; 2] = [Region::East, Region::West];

    pub fn name(self) -> &'static str {
        match self {
            Region::East => "east",
            Region::West => "west",
        }
    }

    pub fn other(self) -> Region {
        match self {
            Region::East => Region::West,
            Region::West => Region::East,
        }
    }
}

/// The name of a volume and of its cluster, in one region.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub region: Region,
    pub text: String,
}

impl Name {
    pub fn new(region: Region, text: &str) -> Name {
        Name { region, text: text.to_owned() }
    }

    /// Without the suffix of a volume that was set aside.
    pub fn base(&self) -> Name {
        Name::new(self.region, self.text.split_once('.').map_or(&self.text, |(base, _)| base))
    }

    pub fn is_set_aside(&self) -> bool {
        self.text.contains('.')
    }

    pub fn in_region(&self, region: Region) -> Name {
        Name::new(region, &self.text)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.text, self.region.name())
    }
}

/// The target of a restore or a rewind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Point {
    Latest,
    Snapshot(String),
    /// The time at which the command of this step was started.
    Moment(usize),
    BeforeBackup,
    Future,
}

/// A setting's name and value.
pub type Assignment = (&'static str, &'static str);

/// What is done to a name. For a change of regions, the name's region is the one that is added, promoted or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Clone {
        to: String,
    },
    /// Creates a cluster on an existing volume.
    Serve {
        instances: usize,
    },
    Snapshot(String),
    /// `holder` is the index of the volume that is named by its id.
    DeleteSnapshot {
        snapshot: String,
        holder: Option<usize>,
    },
    Restore {
        point: Point,
        to: String,
        is_lazy: bool,
    },
    Rewind {
        point: Point,
        is_lazy: bool,
    },
    Undo {
        to: Option<String>,
    },
    DeleteCluster {
        keeps_volume: bool,
    },
    DeleteVolume,
    Upgrade {
        to: u32,
    },
    /// Adds a master key and retires the old one.
    RotateKey,
    Set(Assignment),
    Unset(&'static str),
    AlterSystem(Assignment),
    Limit {
        gigabytes: u64,
    },
    Stop,
    Start,
    Pause,
    /// Connects to a paused cluster.
    Wake,
    /// Of the writer.
    Reboot,
    AddReplica,
    Failover,
    CreateGlobal,
    AddRegion,
    Switchover,
    GlobalFailover {
        allows_loss: bool,
    },
    RemoveRegion,
}

impl Action {
    /// Whether it stops the writer on purpose, and so must keep asynchronous commits.
    pub fn is_planned_stop(&self) -> bool {
        matches!(
            self,
            Action::Rewind { .. }
                | Action::Undo { .. }
                | Action::DeleteCluster { .. }
                | Action::Upgrade { .. }
                | Action::Stop
                | Action::Reboot
                | Action::Failover
                | Action::Switchover
        )
    }

    pub fn point(&self) -> Option<&Point> {
        match self {
            Action::Restore { point, .. } | Action::Rewind { point, .. } => Some(point),
            _ => None,
        }
    }
}

/// The kind of the operations that create a sequence's first cluster.
pub const SET_UP: &str = "set-up";

/// One step of a sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// What it is counted as.
    pub kind: &'static str,
    pub name: Name,
    pub action: Action,
}
