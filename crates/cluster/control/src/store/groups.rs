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
//! head. Every other group record is garbage. What is above its head is removed before the next change, which may use the
//! same version. A new volume's groups are written in the same way, between other changes, before its head exists.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::store::meta::{Record, Write};
use crate::store::state::{GroupList, VolumeRecord};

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
    groups: GroupList,
    versions: Vec<u64>,
}

/// The group records that a store has.
#[derive(Default)]
pub(super) struct Groups {
    volumes: BTreeMap<VolumeId, Split>,
    /// Paths to remove before the next change, which might make them count.
    pub garbage: Vec<String>,
    /// Paths that can never count again. They are removed when there is time.
    pub obsolete: Vec<String>,
}

/// What one change does to the group records.
#[derive(Default)]
pub(super) struct Update {
    /// New records; they count only once their heads are written.
    pub puts: Vec<Write>,
    /// Records that those heads make garbage.
    pub superseded: Vec<String>,
    /// Those of them that a later change could make count again.
    cut_off: Vec<String>,
    volumes: Vec<(VolumeId, Option<Delta>)>,
}

impl Update {
    /// Whether it writes the head of a split volume.
    pub fn has_split(&self) -> bool {
        self.volumes.iter().any(|(_, delta)| delta.is_some())
    }
}

/// A split volume's next version.
struct Delta {
    version: u64,
    groups: GroupList,
    changed: Vec<usize>,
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
    let unsplit: BTreeSet<VolumeId> =
        volumes.iter().map(|volume: &VolumeRecord| volume.id).collect();
    let (mut groups, mut current) = (Groups::default(), BTreeMap::new());
    for (name, record) in records.iter().filter(|(path, _)| path.starts_with("groups/")) {
        let (id, index, version) = parse(name).with_context(|| format!("cannot read `{name}`"))?;
        let counts = heads.get(&id).is_some_and(|of| index < of.groups && version <= of.version);
        let is_newest = current.get(&(id, index)).is_none_or(|(known, _)| *known < version);
        if !counts && heads.contains_key(&id) || unsplit.contains(&id) {
            groups.garbage.push(name.clone());
        } else if !(counts && is_newest) {
            groups.obsolete.push(name.clone());
        } else if let Some((older, _)) = current.insert((id, index), (version, &record.value)) {
            groups.obsolete.push(path(id, index, older));
        }
    }
    for (id, Head { mut volume, groups: count, version }) in heads {
        let mut split = Split { version, ..Split::default() };
        for ((_, index), (version, value)) in current.range((id, 0)..(id, count)) {
            let what = || format!("cannot read `{}`", path(id, *index, *version));
            split.groups.push(serde_json::from_str(value).with_context(what)?);
            split.versions.push(*version);
        }
        let found = split.groups.len();
        ensure!(
            found == count,
            "volume {} has {count} groups, but {found} are stored",
            volume.name
        );
        volume.groups = split.groups.clone();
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
        let changed = volume.groups.differences(&stored.groups).take_while(|index| *index < count);
        let changed: Vec<usize> = changed.collect();
        for &index in &changed {
            let text = serde_json::to_string(&volume.groups[index])?;
            update.puts.push(Write::put(&path(id, index, version), text));
            update.superseded.extend(stored.versions.get(index).map(|old| path(id, index, *old)));
        }
        update.cut_off.extend(stored.paths(id, count));
        update.volumes.push((id, Some(Delta { version, groups: volume.groups.clone(), changed })));
        let volume = VolumeRecord { groups: GroupList::default(), ..volume.clone() };
        serde_json::to_string(&Stored { split: Some(Head { volume, groups: count, version }) })
    }

    /// A volume's record is removed.
    pub fn remove(&self, id: VolumeId, update: &mut Update) {
        if let Some(stored) = self.volumes.get(&id) {
            update.superseded.extend(stored.paths(id, 0));
            update.volumes.push((id, None));
        }
    }

    /// Up to `count` more records of a volume that has no head yet; none when it has all or needs none.
    pub fn next_to_stage(
        &self,
        volume: &VolumeRecord,
        count: usize,
    ) -> serde_json::Result<Vec<Write>> {
        let staged = self.volumes.get(&volume.id).map_or(0, |split| split.versions.len());
        let groups =
            volume.groups.iter().enumerate().filter(|_| volume.groups.len() > UNSPLIT_GROUPS_MAX);
        let put = |(index, group)| {
            Ok(Write::put(&path(volume.id, index, 0), serde_json::to_string(group)?))
        };
        groups.skip(staged).take(count).map(put).collect()
    }

    /// So many more of them have been written. The volume's first change must have exactly these groups.
    pub fn staged(&mut self, volume: &VolumeRecord, count: usize) {
        let split = self.volumes.entry(volume.id).or_default();
        split.versions.resize(split.versions.len() + count, 0);
        if split.versions.len() == volume.groups.len() {
            split.groups = volume.groups.clone();
        }
    }

    /// Gives up a volume that has no head.
    pub fn unstage(&mut self, id: VolumeId) {
        self.obsolete.extend(self.volumes.remove(&id).iter().flat_map(|split| split.paths(id, 0)));
    }

    /// Takes an update that has become durable.
    pub fn apply(&mut self, update: Update) {
        self.obsolete.extend(update.superseded);
        self.garbage.extend(update.cut_off);
        for (id, delta) in update.volumes {
            let Some(Delta { version, groups, changed }) = delta else {
                self.volumes.remove(&id);
                continue;
            };
            let split = self.volumes.entry(id).or_default();
            split.versions.resize(groups.len(), version);
            changed.into_iter().for_each(|index| split.versions[index] = version);
            (split.version, split.groups) = (version, groups);
        }
    }

    /// Whether no volume is split.
    pub fn is_empty(&self) -> bool {
        self.volumes.values().all(|split| split.version == 0)
    }
}

impl Split {
    /// The paths of the groups' records, from this index on.
    fn paths(&self, id: VolumeId, first: usize) -> impl Iterator<Item = String> {
        let versions = self.versions.iter().enumerate().skip(first);
        versions.map(move |(index, version)| path(id, index, *version))
    }
}
