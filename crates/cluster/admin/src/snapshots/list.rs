//! Reads the snapshots from a backup.

use backup::format::index::Image;
use backup::format::keys::Folder;
use backup::history::History;
use backup::{Bucket, Index, Time, catalog};
use registry::{Client, EngineVersion, NameSuffix};
use types::VolumeId;

use super::choice::{self, Holder};
use super::names::Names;
use super::snapshot::Snapshot;
use crate::volumes::live_volume;

/// One volume's backup.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Backup {
    /// The volume.
    pub volume: VolumeId,
    /// Its name, without the suffix that a rewind adds.
    pub name: String,
    /// Its engine.
    pub engine: EngineVersion,
    /// When its backup in this bucket began.
    pub created: Time,
    /// Its snapshots.
    pub snapshots: Vec<Snapshot>,
}

/// The snapshots in an index, but for those that were deleted: the index of a deleted volume never changes.
pub(super) fn of_index(
    bucket: &dyn Bucket,
    index: &Index,
    names: &Names,
) -> anyhow::Result<Vec<Snapshot>> {
    if index.snapshots.is_empty() {
        return Ok(Vec::new());
    }
    let requested = bucket.list(&Folder::Snapshots.of(index.volume))?;
    let kept = index.snapshots.iter().filter(|(key, _)| requested.contains(key));
    let snapshot = |(key, image): (&String, &Image)| {
        // 0.2.0 let the API and the command line give the same name.
        let name = Some(names.of(key)).filter(|name| !requested.iter().any(|other| other == name));
        Snapshot::new(index.volume, name.unwrap_or(key), key, image)
    };
    Ok(kept.map(snapshot).collect())
}

/// Every backup whose index can be read, oldest first.
pub fn all(bucket: &dyn Bucket) -> anyhow::Result<Vec<Backup>> {
    let backup = |index: Index| {
        let snapshots = of_index(bucket, &index, &Names::default())?;
        let name = NameSuffix::split(&index.name).0.to_owned();
        Ok(Backup {
            volume: index.volume,
            name,
            engine: index.engine,
            created: index.created,
            snapshots,
        })
    };
    catalog::indexes(bucket)?.0.into_iter().map(backup).collect()
}

/// The volume with this id, or every volume that has had this name, newest first. Also returns why any index cannot
/// be read.
pub(super) fn holders(
    control: Option<&Client>,
    bucket: &dyn Bucket,
    volume: &str,
    live: Option<VolumeId>,
) -> anyhow::Result<(Vec<Holder>, Option<anyhow::Error>)> {
    // Were this one unreadable, an older snapshot of the same name would be taken for the one that is meant.
    live.map(|live| catalog::newest_index(bucket, live)).transpose()?;
    let by_id =
        volume.parse().ok().map(|id| catalog::newest_index(bucket, id)).transpose()?.flatten();
    let (history, failures) = match by_id {
        Some(index) => (History::new(Vec::new(), vec![index]), Vec::new()),
        None => crate::names::history(control, bucket)?,
    };
    let of_name = history.of(volume);
    let (had_name, lineage) = (of_name.holders(), live.map(|live| of_name.lineage(live)));
    let is_meant = |index: &Index| {
        Some(index.volume) == live || index.name == volume || index.volume.to_string() == volume
    };
    let mut indexes: Vec<&Index> = history.indexes.iter().rev().collect();
    indexes.retain(|index| is_meant(index) || had_name.contains(&index.volume));
    // After an undo, the volume that had the name last is not the newest.
    indexes.sort_by_key(|index| Some(&index.volume) != had_name.first());
    let names = Names::read(control, indexes.iter().flat_map(|index| index.snapshots.keys()));
    let mut holders = Vec::new();
    for index in indexes {
        let mut snapshots = of_index(bucket, index, &names)?;
        let deleted = (index.snapshots.iter())
            .filter(|(key, _)| snapshots.iter().all(|kept| kept.key != **key))
            .map(|(key, image)| Snapshot::new(index.volume, names.of(key), key, image))
            .collect();
        snapshots.retain(|snapshot| is_meant(index) || of_name.includes(index, snapshot.time));
        let (volume, name) = (index.volume, index.name.clone());
        let is_same_database = lineage.as_ref().is_some_and(|all| all.contains(&volume));
        holders.push(Holder { volume, name, is_same_database, snapshots, deleted });
    }
    Ok((holders, failures.into_iter().next()))
}

/// The snapshots that can be restored under a volume's name or id, oldest first. It needs no cluster.
pub fn list(
    control: Option<&Client>,
    bucket: &dyn Bucket,
    volume: &str,
) -> anyhow::Result<Vec<Snapshot>> {
    let (holders, failure) = holders(control, bucket, volume, None)?;
    failure.map_or(Ok(()), Err)?;
    let has_backup = !holders.is_empty();
    let mut snapshots: Vec<_> = holders.into_iter().flat_map(|holder| holder.snapshots).collect();
    // A new volume has no index for a moment.
    let is_live = |control| live_volume(control, bucket, volume).is_some();
    if snapshots.is_empty() && !has_backup && !control.is_some_and(is_live) {
        // A volume that has no backup there is an error.
        catalog::find(bucket, volume)?;
    }
    snapshots.sort_by_key(|snapshot| snapshot.time);
    Ok(snapshots)
}

/// The snapshot that a name or a key means, for a restore.
pub(crate) fn find(
    control: Option<&Client>,
    bucket: &dyn Bucket,
    volume: &str,
    live: Option<VolumeId>,
    name: &str,
) -> anyhow::Result<Snapshot> {
    let (holders, failure) = holders(control, bucket, volume, live)?;
    if holders.is_empty() && live.is_none() {
        // A volume that has no backup there is another error.
        catalog::find(bucket, volume)?;
    }
    let found = choice::to_restore(&holders, volume, live, name);
    match failure {
        Some(error) if found.is_err() || live.is_none() => Err(error),
        _ => found.cloned(),
    }
}
