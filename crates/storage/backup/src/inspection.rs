//! Inspects a location and the backups in it for [`Hazards`]: missing data keys, and what the bucket itself shows
//! (rules B38 and B39).

use bytes::Bytes;
use types::VolumeId;

use crate::bucket::{Bucket as _, Hazards, Store, in_parallel, missing_key};
use crate::format::id::Kind;
use crate::format::index::Index;
use crate::format::keys::{Folder, VOLUMES};
use crate::format::save::{GroupFolder, LIST_SUFFIX};
use crate::layers::objects::{Objects, Stored};

/// The names that one request lists.
const LISTED_AT_ONCE: usize = 1000;

impl Hazards {
    /// Examines a store and these backups in it. What earlier answers to `store` have shown counts too.
    ///
    /// # Errors
    /// When the store fails.
    pub fn find(store: &Store, backups: &[&Index]) -> anyhow::Result<Hazards> {
        let mut hazards = Hazards::default();
        let sample = |index: &Index| match find_missing_key(store, index) {
            Err(_) if store.has_archived_objects() => Ok(None),
            read => read,
        };
        let missing = in_parallel(store.concurrency(), backups.to_vec(), sample)?;
        for (index, key) in backups.iter().zip(missing) {
            let Some((key, is_current)) = key else { continue };
            let what = format!("the data key {store}/{key} of volume {} is missing", index.name);
            if is_current {
                let remedy =
                    "put it back, or take a new copy with `sixfold backup restart --volume NAME`";
                hazards.lost.push((index.volume, format!("{what}; {remedy}")));
            } else {
                hazards.warnings.push(format!(
                    "{what}, so its older moments and snapshots cannot be restored; delete those snapshots"
                ));
            }
        }
        hazards.add_bucket(store)?;
        Ok(hazards)
    }

    /// Fails if a backup must not be started at the location; otherwise returns the warnings. In a bucket it writes an
    /// object, to see what the answer says of it, and deletes it.
    ///
    /// # Errors
    /// Also when the store fails.
    pub fn check(store: &Store) -> anyhow::Result<Vec<String>> {
        if !store.is_directory() {
            // Readers skip a name that is not a volume's id.
            let key = format!("{VOLUMES}/check");
            store.put(&key, Bytes::new())?;
            store.delete(&key)?;
        }
        let hazards = Hazards::find(store, &[])?;
        anyhow::ensure!(hazards.dangers.is_empty(), "{}", hazards.dangers.join("\n"));
        Ok(hazards.warnings)
    }
}

/// The name of a data key that is missing, and whether the latest point needs it.
fn find_missing_key(store: &Store, index: &Index) -> anyhow::Result<Option<(String, bool)>> {
    let (volume, oldest) = (index.volume, read_oldest_pages(store, index.volume)?);
    if oldest.is_none() && !store.encrypts() {
        return Ok(None);
    }
    let Some(Stored::Layers(root)) = Objects::new(store, volume).newest_index()? else {
        // A later image may have been taken with a later key.
        return Ok(oldest.map(|(key, has_others)| (key, !has_others || index.images.len() <= 1)));
    };
    let series = root.series.iter().rfind(|series| series.first.is_some());
    let era = series.and_then(|series| series.groups.first()?.eras.last());
    let save = series.and_then(|series| series.saves.as_ref()?.last);
    let newest = era.map(|era| Kind::Manifests.key(volume, era.manifest));
    let newest =
        newest.or(save.map(|save| GroupFolder { volume, group: save.group }.list(save.id)));
    if let Some(object) = newest
        && let Some((key, _)) = missing_key(store, volume, &object)?
    {
        return Ok(Some((key, true)));
    }
    // The first series may continue an image whose key was lost before.
    Ok(oldest.map(|(key, _)| (key, series.is_none_or(|series| series.number == 1))))
}

/// Reads the oldest chunk, or else the oldest save of group 0. Returns the name of its data key if that is missing, and
/// whether the volume has others.
fn read_oldest_pages(store: &Store, volume: VolumeId) -> anyhow::Result<Option<(String, bool)>> {
    let folder = Folder::Chunks.of(volume);
    // Every name sorts after this one.
    if let Some(name) = store.list_after(&folder, "0", 1)?.pop() {
        return missing_key(store, volume, &format!("{folder}/{name}"));
    }
    let folder = GroupFolder { volume, group: 0 }.path();
    let names = store.list_after(&folder, "0", LISTED_AT_ONCE)?;
    // The parts outlive the lists, and so are the first to meet a lifecycle rule.
    if let Some(part) = names.first() {
        store.get_range(&format!("{folder}/{part}"), 0..1)?;
    }
    let list = names.iter().find(|name| name.ends_with(LIST_SUFFIX));
    list.map_or(Ok(None), |name| missing_key(store, volume, &format!("{folder}/{name}")))
}
