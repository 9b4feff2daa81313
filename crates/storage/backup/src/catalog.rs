//! What a bucket holds: its owner, each volume's newest index, and the requests for snapshots.

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use registry::NameSuffix;
use types::{ClusterId, VolumeId};

use crate::bucket::{Bucket, names, read};
use crate::format::index::{Image, Index};
use crate::format::keys::{Folder, OWNER, VOLUMES};
use crate::restore::plan::Target;

/// An index may be replaced between the listing and the read; it is looked for this often.
const TRIES: usize = 5;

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
    for _ in 0..TRIES {
        let Some(name) = names(bucket, volume, Folder::Index)?.pop() else { return Ok(None) };
        if let Some(index) = read(bucket, &name.key(volume), Index::decode)? {
            return Ok(Some(index));
        }
    }
    bail!("{bucket} lists an index of volume {volume} that it does not have")
}

/// The newest index of every volume, oldest backup first, and why any others cannot be read.
///
/// # Errors
/// When the store cannot be listed.
pub fn indexes(bucket: &dyn Bucket) -> anyhow::Result<(Vec<Index>, Vec<anyhow::Error>)> {
    let (mut found, mut failures) = (Vec::new(), Vec::new());
    for volume in bucket.list(VOLUMES)?.iter().filter_map(|name| name.parse().ok()) {
        match newest_index(bucket, volume) {
            Ok(index) => found.extend(index),
            Err(error) => failures.push(error),
        }
    }
    found.sort_by_key(|index| index.created);
    Ok((found, failures))
}

/// The backup of the volume with this id, or of the newest volume with this name.
///
/// # Errors
/// When there is none, or an index that might be it cannot be read.
pub fn find(bucket: &dyn Bucket, volume: &str) -> anyhow::Result<Index> {
    if let Ok(id) = volume.parse()
        && let Some(index) = newest_index(bucket, id)?
    {
        return Ok(index);
    }
    let (mut all, failures) = indexes(bucket)?;
    if let Some(error) = failures.into_iter().next() {
        return Err(error);
    }
    ensure!(!all.is_empty(), "there is no backup at {bucket}; check the URL");
    let at = all.iter().rposition(|index| index.name == volume).with_context(|| {
        let names: Vec<&str> = all.iter().map(|index| index.name.as_str()).collect();
        format!("{bucket} has no backup of volume {volume}; --volume can be {}", names.join(", "))
    })?;
    Ok(all.swap_remove(at))
}

/// If `target` is from before `current` had the name, the backup of the volume that had it then (rule B13).
///
/// # Errors
/// When the store cannot be listed.
pub fn predecessor(
    bucket: &dyn Bucket,
    name: &str,
    current: &Index,
    target: &Target,
) -> anyhow::Result<Option<Index>> {
    let has_target = |index: &Index| match target {
        Target::Time(time) => index.images.iter().any(|image| image.covers(*time)),
        Target::Snapshot(snapshot) => index.snapshots.contains_key(snapshot),
        _ => false,
    };
    let is_earlier = match target {
        Target::Time(time) => current.images.iter().all(|image| *time < image.from),
        Target::Snapshot(_) => !has_target(current),
        _ => false,
    };
    if !is_earlier {
        return Ok(None);
    }
    let had_name = |index: &Index| {
        let (base, suffix) = NameSuffix::split(&index.name);
        base == name && matches!(suffix, None | Some(NameSuffix::Before(_)))
    };
    Ok(indexes(bucket)?.0.into_iter().rfind(|index| had_name(index) && has_target(index)))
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

/// Asks the volume's archiver to take a snapshot, or to drop it.
///
/// # Errors
/// When the store fails.
pub fn request_snapshot(
    bucket: &dyn Bucket,
    volume: VolumeId,
    name: &str,
    wanted: bool,
) -> anyhow::Result<()> {
    let key = format!("{}/{name}", Folder::Snapshots.of(volume));
    if wanted { bucket.put(&key, Bytes::new()) } else { bucket.delete(&key) }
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
