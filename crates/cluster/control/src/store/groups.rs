//! Large volumes, stored as a head and one record per group, so that a change costs the same at any size (rule C40).
//! Pure: it turns changes into writes, and records into volumes.
//!
//! ```text
//! volumes/ID                 {"split": {"volume": without its groups, "groups": 13108, "version": 71}}
//! groups/ID/INDEX/VERSION    the group at that index of the list, as of that version
//! ```
//!
//! A group is its record with the highest version that is not above the head's. So a change too large for one
//! transaction writes its groups under the next version first, where no reader sees them, and takes effect with the
//! head. Every other group record is garbage, and is removed before the next change: that may use the same version.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::store::meta::{Record, Write};
use crate::store::state::{GroupRecord, VolumeRecord};

/// A volume with more groups is split, and stays so. Up to here its record is as version 0.1 reads it.
pub(super) const UNSPLIT_GROUPS_MAX: usize = 256;

#[derive(Serialize, Deserialize)]
struct Head {
    volume: VolumeRecord,
    groups: usize,
    version: u64,
}

/// What is under `volumes/`; an unsplit volume has no such field.
#[derive(Serialize, Deserialize)]
struct Stored {
    split: Option<Head>,
}

/// A split volume as it is stored: each group with the version of its record.
#[derive(Default)]
struct Split {
    version: u64,
    groups: Vec<(GroupRecord, u64)>,
}

/// The group records that a store has.
#[derive(Default)]
pub(super) struct Groups {
    volumes: BTreeMap<VolumeId, Split>,
    /// Paths to remove before the next change.
    pub garbage: Vec<String>,
}

/// What one change does to the group records.
#[derive(Default)]
pub(super) struct Update {
    /// New records; they count only once their heads are written.
    pub puts: Vec<Write>,
    /// Records that those heads make garbage.
    pub superseded: Vec<String>,
    volumes: Vec<(VolumeId, Option<Delta>)>,
}

/// A split volume's next version.
struct Delta {
    version: u64,
    count: usize,
    changed: Vec<(usize, GroupRecord)>,
}

fn path(volume: VolumeId, index: usize, version: u64) -> String {
    format!("groups/{volume}/{index}/{version}")
}

fn parse(path: &str) -> Option<(VolumeId, usize, u64)> {
    let mut parts = path.strip_prefix("groups/")?.splitn(3, '/');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// Reads the volumes among a store's records.
pub(super) fn read(
    records: &BTreeMap<String, Record>,
) -> anyhow::Result<(Vec<VolumeRecord>, Groups)> {
    let (mut volumes, mut heads) = (Vec::new(), BTreeMap::new());
    for (path, record) in records.iter().filter(|(path, _)| path.starts_with("volumes/")) {
        let what = || format!("cannot read `{path}`");
        match serde_json::from_str::<Stored>(&record.value).with_context(what)?.split {
            Some(head) => drop(heads.insert(head.volume.id, head)),
            None => volumes.push(serde_json::from_str(&record.value).with_context(what)?),
        }
    }
    let (mut groups, mut current) = (Groups::default(), BTreeMap::new());
    for (name, record) in records.iter().filter(|(path, _)| path.starts_with("groups/")) {
        let (id, index, version) = parse(name).with_context(|| format!("cannot read `{name}`"))?;
        let counts = heads.get(&id).is_some_and(|of| index < of.groups && version <= of.version);
        let is_newest = current.get(&(id, index)).is_none_or(|(known, _)| *known < version);
        if !(counts && is_newest) {
            groups.garbage.push(name.clone());
        } else if let Some((older, _)) = current.insert((id, index), (version, &record.value)) {
            groups.garbage.push(path(id, index, older));
        }
    }
    for (id, Head { mut volume, groups: count, version }) in heads {
        let mut split = Split { version, groups: Vec::new() };
        for ((_, index), (version, value)) in current.range((id, 0)..(id, count)) {
            let what = || format!("cannot read `{}`", path(id, *index, *version));
            split.groups.push((serde_json::from_str(value).with_context(what)?, *version));
        }
        let found = split.groups.len();
        ensure!(
            found == count,
            "volume {} has {count} groups, but {found} are stored",
            volume.name
        );
        volume.groups = split.groups.iter().map(|(group, _)| group.clone()).collect();
        volumes.push(volume);
        groups.volumes.insert(id, split);
    }
    Ok((volumes, groups))
}

impl Groups {
    /// The text to store under `volumes/`. Changed groups of a split volume go into `update`.
    pub fn put(&self, volume: &VolumeRecord, update: &mut Update) -> serde_json::Result<String> {
        let (id, unsplit) = (volume.id, Split::default());
        let stored = match self.volumes.get(&id) {
            Some(stored) => stored,
            None if volume.groups.len() > UNSPLIT_GROUPS_MAX => &unsplit,
            None => return serde_json::to_string(volume),
        };
        let (version, count) = (stored.version + 1, volume.groups.len());
        let mut changed = Vec::new();
        for (index, group) in volume.groups.iter().enumerate() {
            let old = stored.groups.get(index);
            if old.is_none_or(|(old, _)| old != group) {
                let text = serde_json::to_string(group)?;
                update.puts.push(Write::put(&path(id, index, version), text));
                update.superseded.extend(old.map(|(_, version)| path(id, index, *version)));
                changed.push((index, group.clone()));
            }
        }
        update.superseded.extend(stored.paths(id, count));
        update.volumes.push((id, Some(Delta { version, count, changed })));
        let volume = VolumeRecord { groups: Vec::new(), ..volume.clone() };
        serde_json::to_string(&Stored { split: Some(Head { volume, groups: count, version }) })
    }

    /// A volume's record is removed.
    pub fn remove(&self, id: VolumeId, update: &mut Update) {
        if let Some(stored) = self.volumes.get(&id) {
            update.superseded.extend(stored.paths(id, 0));
            update.volumes.push((id, None));
        }
    }

    /// Takes an update that has become durable.
    pub fn apply(&mut self, update: Update) {
        self.garbage.extend(update.superseded);
        for (id, delta) in update.volumes {
            let Some(Delta { version, count, changed }) = delta else {
                self.volumes.remove(&id);
                continue;
            };
            let split = self.volumes.entry(id).or_default();
            split.version = version;
            split.groups.truncate(count);
            for (index, group) in changed {
                match split.groups.get_mut(index) {
                    Some(old) => *old = (group, version),
                    None => split.groups.push((group, version)),
                }
            }
        }
    }

    /// Whether no volume is split.
    pub fn is_empty(&self) -> bool {
        self.volumes.is_empty()
    }
}

impl Split {
    /// The paths of the groups' records, from this index on.
    fn paths(&self, id: VolumeId, first: usize) -> impl Iterator<Item = String> {
        let groups = self.groups.iter().enumerate().skip(first);
        groups.map(move |(index, (_, version))| path(id, index, *version))
    }
}
