//! The settings that the sequences change, and which values a cluster must then have.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cluster, Model};
use crate::operations::random::operation::{Assignment, Name};

pub type Settings = BTreeMap<&'static str, &'static str>;

/// A reload is enough for these. The values are as `SHOW` prints them.
pub const RELOADED: [Assignment; 6] = [
    ("work_mem", "9MB"),
    ("work_mem", "13MB"),
    ("work_mem", "21MB"),
    ("timezone", "Asia/Tokyo"),
    ("timezone", "America/Lima"),
    ("search_path", "shop, public"),
];

pub const NEEDS_RESTART: Assignment = ("track_activity_query_size", "3kB");

/// Neither `--set` nor `ALTER SYSTEM` may accept these.
pub const REFUSED: [Assignment; 4] = [
    ("work_mme", "9MB"),
    ("work_mem", "plenty"),
    ("synchronous_standby_names", "nobody"),
    ("wal_level", "minimal"),
];

/// Each must have its default unless the model says otherwise. A copy that has no background work keeps the last one's.
pub const WATCHED: [&str; 7] = [
    "work_mem",
    "timezone",
    "search_path",
    NEEDS_RESTART.0,
    "synchronous_standby_names",
    "wal_level",
    "max_logical_replication_workers",
];

/// A setting's value; `None` is the default.
pub type Value = Option<&'static str>;

/// A parameter that a writer has recorded in its volume, for other clusters to inherit.
#[derive(Clone, Debug)]
pub struct Recorded {
    /// The id of the writer's cluster.
    pub owner: usize,
    /// Several if a change of it may have been waiting for a reboot.
    pub values: BTreeSet<Value>,
}

impl Cluster {
    /// The earlier values that its instances may keep until they are rebooted.
    pub fn pending(&self, setting: &str) -> impl Iterator<Item = Value> {
        let needs_reboot = setting == NEEDS_RESTART.0 || !self.parameters.contains_key(setting);
        let earlier = self.earlier.iter().filter(move |(of, _)| needs_reboot && *of == setting);
        earlier.map(|(_, value)| *value)
    }
}

impl Model {
    /// What a newly started instance of a cluster may have. That is one value, unless it inherits an uncertain one.
    pub fn setting(&self, name: &Name, setting: &str) -> BTreeSet<Value> {
        let (cluster, contents) = (&self.clusters[name], &self.volumes[self.index(name)].contents);
        let inherited = (contents.recorded.get(setting)).filter(|recorded| {
            recorded.owner != cluster.id && !cluster.discarded.contains(setting)
        });
        match (contents.altered.get(setting).or(cluster.parameters.get(setting)), inherited) {
            (None, Some(inherited)) => inherited.values.clone(),
            (own, _) => BTreeSet::from([own.copied()]),
        }
    }

    /// Notes what the instances run with, before a step changes it.
    pub(super) fn remember_settings(&mut self) {
        for name in self.running() {
            let (setting, values) = (NEEDS_RESTART.0, self.setting(&name, NEEDS_RESTART.0));
            let cluster = self.cluster(&name);
            cluster.earlier.extend(values.into_iter().map(|value| (setting, value)));
            cluster
                .earlier
                .extend(cluster.parameters.iter().map(|(of, value)| (*of, Some(*value))));
        }
    }

    /// Each writer replaces its cluster's parameters in the volume, and the inherited ones of the same names.
    pub(super) fn record_parameters(&mut self) {
        for name in self.running() {
            if self.primary(&name) != name {
                continue;
            }
            let cluster = self.clusters[&name].clone();
            let mut recorded = self.volumes[self.index(&name)].contents.recorded.clone();
            recorded
                .retain(|of, value| value.owner != cluster.id && !cluster.discarded.contains(of));
            for setting in WATCHED {
                let own = cluster.parameters.get(setting).copied();
                if own.is_some() || !recorded.contains_key(setting) {
                    let values = cluster.pending(setting).chain([own]).collect();
                    recorded.insert(setting, Recorded { owner: cluster.id, values });
                }
            }
            recorded.retain(|_, recorded| recorded.values.iter().any(Option::is_some));
            self.change_contents(&name, |contents| contents.recorded.clone_from(&recorded));
        }
    }
}
