//! What a backup says about the installation that wrote it.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use backup::bucket::Store;
use backup::{Location, blueprints, catalog};
use registry::NameSuffix;
use registry::blueprint::{Blueprint, Contents, ListedVolume};
use registry::policy::RuleFiles;

use crate::Progress;

/// A volume that existed when the installation was lost.
pub(super) struct Item {
    pub name: String,
    pub volume: ListedVolume,
    /// `None` if the volume had no cluster. An error says why it cannot be brought back.
    pub blueprint: Result<Option<Blueprint>, String>,
    /// Whether the backup has nothing but its name.
    pub is_empty: bool,
}

/// The clusters and volumes to bring back.
pub struct Plan {
    pub(super) from: Location,
    pub(super) items: Vec<Item>,
    /// Those that were not asked for this time.
    others: Vec<Item>,
}

impl Plan {
    /// Reads the backup, and changes nothing. With names in `only`, the others are left out.
    pub fn read(from: &Location, only: &[String], progress: &dyn Progress) -> anyhow::Result<Plan> {
        let bucket = Store::open(from)?;
        let contents = match blueprints::contents(&bucket)? {
            Some(contents) => contents,
            None => contents_of_older_release(&bucket, progress)?,
        };
        ensure!(
            !contents.is_empty(),
            "the backup at {from} lists no cluster; see `sixfold backup status --from {from}`"
        );
        for name in only {
            ensure!(
                contents.contains_key(name),
                "the backup has no cluster `{}`; it has {}",
                input::abbreviate(name, 80),
                Vec::from_iter(contents.keys().map(String::as_str)).join(", ")
            );
        }
        // Unknown if any index cannot be read.
        let with_data = LazyCell::new(|| {
            let (indexes, failures) = catalog::indexes(&bucket).ok()?;
            failures.is_empty().then(|| BTreeSet::from_iter(indexes.iter().map(|it| it.volume)))
        });
        let item = |(name, volume): (String, ListedVolume)| {
            let read = volume.has_cluster.then(|| blueprints::blueprint(&bucket, volume.id));
            let lacks_data = || with_data.as_ref().is_some_and(|all| !all.contains(&volume.id));
            let is_empty = matches!(read, Some(Ok(None))) && lacks_data();
            let blueprint = match read {
                None => Ok(None),
                Some(_) if is_empty => Err(format!(
                    "the backup has no data for it; probably it never had an instance, or was created just before the loss. \
                     Create it again with `sixfold cluster create {name}`; `sixfold audit --from {from} --cluster {name}` has its settings"
                )),
                Some(Ok(Some(blueprint))) => Ok(Some(blueprint)),
                Some(Ok(None)) => Err(format!(
                    "the backup lacks its rules and settings, as one by release 0.4.0 or earlier does. Run \
                     `sixfold restore --from {from} --volume {} --name {name}`, and then \
                     `sixfold cluster create {name} --existing-volume --declare FILE` with its rules",
                    volume.id
                )),
                Some(Err(error)) => Err(format!("{error:#}")),
            };
            Item { name, volume, blueprint, is_empty }
        };
        let all = contents.into_iter().map(item);
        let (items, others) = all.partition(|item| only.is_empty() || only.contains(&item.name));
        Ok(Plan { from: from.clone(), items, others })
    }

    /// Of every cluster in the backup, also those that were not asked for, by name.
    pub(super) fn blueprints(&self) -> impl Iterator<Item = (&str, &Blueprint)> {
        let all = self.items.iter().chain(&self.others);
        all.filter_map(|item| Some((&*item.name, item.blueprint.as_ref().ok()?.as_ref()?)))
    }

    /// The shared rules that most blueprints have. They differ only if the installation was lost just after a change.
    pub(super) fn shared_rules(&self) -> Option<&RuleFiles> {
        let all = Vec::from_iter(self.blueprints().map(|(_, known)| known.shared_rules.as_ref()));
        all.iter()
            .copied()
            .max_by_key(|rules| all.iter().filter(|other| *other == rules).count())?
    }
}

/// Such a backup does not say which volumes were deleted, or had a cluster. Of several with one name, the newest counts.
fn contents_of_older_release(bucket: &Store, progress: &dyn Progress) -> anyhow::Result<Contents> {
    let (indexes, failures) = catalog::indexes(bucket)?;
    for failure in failures {
        progress.warn(&format!("{failure:#}"));
    }
    let mut contents = BTreeMap::new();
    for index in indexes.iter().filter(|index| NameSuffix::split(&index.name).1.is_none()) {
        let volume = ListedVolume { id: index.volume, has_cluster: true, limit_bytes: None };
        contents.insert(index.name.clone(), volume);
    }
    Ok(contents)
}
