//! The volumes and snapshots that exist: those of the model, and no others.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};

use crate::operations::random::executor::Executor;
use crate::operations::random::installation::{items, text};
use crate::operations::random::model::TEMPLATE;
use crate::operations::random::operation::{Action, Name, Operation};

impl Executor<'_> {
    pub fn check_names(&mut self, operation: &Operation) -> Result<()> {
        self.check_volumes()?;
        self.check_globals()?;
        let with_snapshots = self.model.volumes.iter().filter(|of| !of.snapshots.is_empty());
        let mut names: BTreeSet<Name> = with_snapshots.map(|volume| volume.name.base()).collect();
        let is_about_snapshots =
            matches!(operation.action, Action::Snapshot(_) | Action::DeleteSnapshot { .. });
        if is_about_snapshots && !self.model.holders(&operation.name).is_empty() {
            names.insert(operation.name.base());
        }
        names.iter().try_for_each(|name| self.check_snapshots(name))
    }

    fn check_volumes(&mut self) -> Result<()> {
        let mut listed = self.installation.list(self.regions, "volume")?;
        for (index, volume) in self.model.volumes.iter().enumerate() {
            let name = &volume.name;
            if volume.is_deleted || name.text == TEMPLATE {
                continue;
            }
            let found = listed.remove(name);
            let found =
                found.with_context(|| format!("no volume {name} in {:?}", listed.keys()))?;
            let id = self.ids.entry(index).or_insert_with(|| text(&found["id"]).to_owned());
            ensure!(found["id"] == **id, "{name} is volume {}, not {id}", found["id"]);
            let (version, limit) = (&found["engine_version"], &found["limit_bytes"]);
            ensure!(
                text(version).parse() == Ok(volume.contents.version),
                "{name} has version {version}"
            );
            let is_right = volume.limit_gigabytes.is_none_or(|gigabytes| *limit == gigabytes << 30);
            ensure!(is_right, "{name} has the limit {limit}");
        }
        ensure!(listed.is_empty(), "volumes are left behind: {:?}", listed.keys());
        Ok(())
    }

    fn check_snapshots(&self, name: &Name) -> Result<()> {
        let line = format!("snapshot list --volume {}", name.text);
        let listed = self.installation.json(name.region, &line)?;
        let found: BTreeSet<(&str, &str)> = items(&listed["snapshots"])
            .map(|snapshot| (text(&snapshot["name"]), text(&snapshot["volume_id"])))
            .collect();
        let mut expected = BTreeSet::new();
        for index in self.model.holders(name) {
            let snapshots = self.model.volumes[index].snapshots.keys();
            expected
                .extend(snapshots.map(|snapshot| (snapshot.as_str(), self.ids[&index].as_str())));
        }
        ensure!(found == expected, "the snapshots of {name} are {found:?}, not {expected:?}");
        Ok(())
    }
}
