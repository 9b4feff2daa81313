//! What a bucket holds: its owner, each volume's newest index, and the requests for snapshots.

use anyhow::ensure;
use bytes::Bytes;
use registry::Tenure;
use types::{ClusterId, VolumeId};

use crate::bucket::{Bucket, in_parallel, names};
use crate::format::id::Kind;
use crate::format::index::{Image, Index};
use crate::format::keys::{Folder, OWNER, VOLUMES};
use crate::format::series::Series;
use crate::history::{History, tenures};
use crate::layers::objects::{Objects, Stored};
use crate::restore_target::Target;

/// Fails if a cluster other than `cluster` backs up here; returns whether the location has an owner.
///
/// # Errors
/// Also when the store fails.
pub fn check_owner(bucket: &dyn Bucket, cluster: Option<ClusterId>) -> anyhow::Result<bool> {
    let Some(owner) = bucket.get(OWNER)? else { return Ok(false) };
    let owner: String = String::from_utf8_lossy(&owner).trim().chars().take(64).collect();
    ensure!(
        cluster.is_some_and(|cluster| cluster.to_string() == owner),
        "{bucket} holds the backups of another cluster ({owner}); choose another prefix for this \
         cluster's backups"
    );
    Ok(true)
}

/// A volume's newest index; `None` if it has none.
///
/// # Errors
/// When the store fails or that index is corrupt.
pub fn newest_index(bucket: &dyn Bucket, volume: VolumeId) -> anyhow::Result<Option<Index>> {
    Ok(Objects::new(bucket, volume).newest()?.map(Stored::view))
}

/// The explanation if a backup that no archiver is writing ends before some of its log objects, since one is missing (rule B18).
///
/// # Errors
/// As [`newest_index`].
#[doc(hidden)]
pub fn early_end(bucket: &dyn Bucket, volume: VolumeId) -> anyhow::Result<Option<String>> {
    Ok(Objects::new(bucket, volume).hole_in_log()?.map(|key| {
        format!(
            "the backup ends before the log object {key}*, which is missing although later ones exist. Its upload \
             was interrupted, or it has been deleted; in that case bring it back to get the later commits"
        )
    }))
}

/// How many complete sets of pages a volume's backup has. In format 2 they share the chunks that have not changed;
/// in format 3 a series counts once.
///
/// # Errors
/// As [`newest_index`].
pub fn image_count(bucket: &dyn Bucket, volume: VolumeId) -> anyhow::Result<usize> {
    Ok(match Objects::new(bucket, volume).newest_index()? {
        None => 0,
        Some(Stored::Images(index)) => index.images.len(),
        Some(Stored::Layers(root)) => {
            let restorable = root.series.iter().filter(|series| series.first.is_some());
            let eras = |series: &Series| series.groups.iter().map(|group| group.eras.len()).max();
            root.base.images.len()
                + restorable.map(|series| eras(series).unwrap_or(1)).sum::<usize>()
        }
    })
}

/// The volumes that have any object in the bucket.
///
/// # Errors
/// When the store cannot be listed.
pub fn volumes(bucket: &dyn Bucket) -> anyhow::Result<Vec<VolumeId>> {
    Ok(bucket.list(VOLUMES)?.iter().filter_map(|name| name.parse().ok()).collect())
}

/// The newest index of every volume, oldest backup first, and why any others cannot be read.
///
/// # Errors
/// When the store cannot be listed.
pub fn indexes(bucket: &dyn Bucket) -> anyhow::Result<(Vec<Index>, Vec<anyhow::Error>)> {
    let (mut found, mut failures) = (Vec::new(), Vec::new());
    let read = |volume| Ok(newest_index(bucket, volume));
    for index in in_parallel(bucket.concurrency(), volumes(bucket)?, read)? {
        match index {
            Ok(index) => found.extend(index),
            Err(error) => failures.push(error),
        }
    }
    found.sort_by_key(|index| index.created);
    Ok((found, failures))
}

/// The history of names, with `known` from the control plane, and why any index cannot be read.
///
/// # Errors
/// When the store cannot be listed.
pub fn history(
    bucket: &dyn Bucket,
    known: Vec<Tenure>,
) -> anyhow::Result<(History, Vec<anyhow::Error>)> {
    let (indexes, failures) = indexes(bucket)?;
    Ok((History::new(tenures(bucket, known)?, indexes), failures))
}

/// The backup of the volume with this id, or of the last volume with this name.
///
/// # Errors
/// When there is none, or an index that might be it cannot be read.
pub fn find(bucket: &dyn Bucket, volume: &str) -> anyhow::Result<Index> {
    if let Ok(id) = volume.parse()
        && let Some(index) = newest_index(bucket, id)?
    {
        return Ok(index);
    }
    let (history, failures) = history(bucket, Vec::new())?;
    failures.into_iter().next().map_or(Ok(()), Err)?;
    find_in(bucket, &history, volume).cloned()
}

/// The same for a name, in a history that was read from `bucket`.
///
/// # Errors
/// When there is none.
pub fn find_in<'a>(
    bucket: &dyn Bucket,
    history: &'a History,
    name: &'a str,
) -> anyhow::Result<&'a Index> {
    let all = &history.indexes;
    ensure!(!all.is_empty(), "there is no backup at {bucket}; check the URL");
    // Only an index tells a name with a suffix.
    let found = history.of(name).latest()?.or(all.iter().rfind(|index| index.name == name));
    found.ok_or_else(|| {
        let choices = all.iter().map(|index| index.name.clone()).collect();
        UnknownVolume { missing: format!("{bucket} has no backup of volume {name}"), choices }
            .into()
    })
}

/// The backup has no volume of the name that was asked for.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[error("{missing}; --volume can be {}", choices.join(", "))]
pub struct UnknownVolume {
    missing: String,
    choices: Vec<String>,
}

impl UnknownVolume {
    /// The message without the names of other volumes.
    #[must_use]
    pub fn without_choices(&self) -> String {
        self.missing.clone()
    }
}

/// If `current` lacks `target` because another volume had the name then, and that one has it, its backup (rule B13).
///
/// # Errors
/// When the store cannot be listed, or it is not known which volume had the name.
pub fn predecessor(
    bucket: &dyn Bucket,
    name: &str,
    current: &Index,
    target: &Target,
) -> anyhow::Result<Option<Index>> {
    let has_target = |index: &&Index| match target {
        Target::Time(time) => index.images.iter().any(|image| image.covers(*time)),
        Target::Snapshot(snapshot) => index.snapshots.contains_key(snapshot),
        _ => false,
    };
    let history = history(bucket, Vec::new())?.0;
    let volumes = match target {
        Target::Time(time) => history.of(name).at(*time)?.into_iter().collect(),
        Target::Snapshot(_) if !has_target(&current) => history.of(name).holders(),
        _ => Vec::new(),
    };
    let others = || volumes.iter().filter(|volume| **volume != current.volume);
    let found = others().filter_map(|volume| history.index(*volume)).find(has_target);
    // After an undo, `current` spans moments at which it did not have the name (rule B31).
    if let Some(holder) = others().next().filter(|_| found.is_none() && has_target(&current)) {
        anyhow::bail!("volume {holder} had the name {name} then, and its backup lacks that moment");
    }
    Ok(found.cloned())
}

/// Checks a snapshot's name.
///
/// # Errors
/// A message with the rule.
pub fn snapshot_name(name: &str) -> Result<String, String> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if (1..=63).contains(&name.len()) && name.chars().all(allowed) && !name.starts_with('.') {
        return Ok(name.to_owned());
    }
    Err("a snapshot's name has 1 to 63 letters, digits, hyphens, underscores or inner dots".into())
}

/// Asks the volume's archiver to take a snapshot, or to drop it. The archiver looks every ten minutes, or at once after
/// [`registry::Client::request_backup`].
///
/// # Errors
/// When the store fails, or the archiver has yet to drop an earlier snapshot of this name.
pub fn request_snapshot(
    bucket: &dyn Bucket,
    volume: VolumeId,
    name: &str,
    wanted: bool,
) -> anyhow::Result<()> {
    let key = format!("{}/{name}", Folder::Snapshots.of(volume));
    let taken = format!("{}/{name}", Kind::Taken.of(volume));
    if !wanted {
        bucket.delete(&key)?;
        return bucket.delete(&taken);
    }
    // A repeated request must not take a snapshot again that was lost (rule B9).
    if bucket.get(&key)?.is_none() {
        ensure!(
            newest_index(bucket, volume)?.is_none_or(|index| !index.snapshots.contains_key(name)),
            "an earlier snapshot {name} is still being deleted; try again later"
        );
        bucket.delete(&taken)?;
        bucket.put(&key, Bytes::new())?;
    }
    Ok(())
}

fn dropped_key(volume: VolumeId, name: &str) -> String {
    format!("{VOLUMES}/{volume}/dropped/{name}")
}

/// Notes that a volume's snapshot is being deleted while an earlier volume has one of the same name.
///
/// # Errors
/// When the store fails.
pub fn note_dropped(bucket: &dyn Bucket, volume: VolumeId, name: &str) -> anyhow::Result<()> {
    bucket.put(&dropped_key(volume, name), Bytes::new())
}

/// Whether [`note_dropped`] was called.
///
/// # Errors
/// When the store fails.
pub fn was_dropped(bucket: &dyn Bucket, volume: VolumeId, name: &str) -> anyhow::Result<bool> {
    Ok(bucket.get(&dropped_key(volume, name))?.is_some())
}

/// A snapshot, once every later archiver is sure to keep it as it is (rule B9).
///
/// # Errors
/// When the store fails.
pub fn settled_snapshot(
    bucket: &dyn Bucket,
    volume: VolumeId,
    name: &str,
) -> anyhow::Result<Option<Image>> {
    let Some(mut index) = newest_index(bucket, volume)? else { return Ok(None) };
    let Some(snapshot) = index.snapshots.remove(name) else { return Ok(None) };
    Ok(is_newest(bucket, volume, index.generation)?.then_some(snapshot))
}

/// Whether no later generation has made its claim. If so, any later one reads what this one has published.
pub(crate) fn is_newest(
    bucket: &dyn Bucket,
    volume: VolumeId,
    generation: u64,
) -> anyhow::Result<bool> {
    let newest = names(bucket, volume, Folder::Claims)?.pop();
    Ok(newest.is_some_and(|claim| claim.generation == generation))
}
