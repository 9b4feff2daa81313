//! The global databases' regions and roles, and the commits that a failover between regions leaves behind.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::operations::random::client;
use crate::operations::random::executor::Executor;
use crate::operations::random::installation::{eventually, items, text, writer_endpoint};
use crate::operations::random::model::Model;
use crate::operations::random::model::rows::Attempt;
use crate::operations::random::operation::{Name, Region};

impl Executor<'_> {
    /// Each region is a member of the model's global databases and of no others, and agrees on their primaries.
    pub fn check_globals(&self) -> Result<()> {
        for &region in self.regions {
            let control = registry::Client::new(&self.installation.control(region)?);
            let found: BTreeSet<(String, String)> = (control.globals()?.iter())
                .map(|view| (view.config.name.clone(), view.config.primary().to_owned()))
                .collect();
            let expected: BTreeSet<(String, String)> = (self.model.globals.iter())
                .filter(|(name, _)| self.model.global(&Name::new(region, name)).is_some())
                .map(|(name, global)| (name.clone(), global.primary.name().to_owned()))
                .collect();
            ensure!(found == expected, "{} is in {found:?}, not in {expected:?}", region.name());
        }
        for (name, global) in self.model.globals.iter().filter(|(_, of)| of.has_secondary) {
            self.wait_until_following(&Name::new(global.primary.other(), name))?;
        }
        Ok(())
    }

    /// Returns the region's status.
    fn wait_until_following(&self, secondary: &Name) -> Result<Value> {
        eventually(|| {
            let line = format!("global status --name {}", secondary.text);
            let status = self.installation.json(Region::East, &line)?;
            let own = items(&status["regions"]).find(|of| of["name"] == secondary.region.name());
            let follows =
                |own: &&Value| own["state"] == "secondary" && own["term"] == status["term"];
            own.filter(follows).cloned().with_context(|| format!("no secondary: {status}"))
        })
    }

    /// The old primary follows the new one, and has kept whatever that lacks. Then deletes what it has kept.
    pub fn check_rejoined(
        &mut self,
        before: &Model,
        new: &Name,
        attempts: &[Attempt],
    ) -> Result<()> {
        let old = new.in_region(new.region.other());
        let index = before.find(&old).context("the old primary's volume")?;
        let taken = attempts.iter().filter(|attempt| attempt.is_first_session);
        let mut rows = before.volumes[index].contents.rows.with(taken, |_| true);
        let lost = rows.missing_from(&client::rows(&mut client::connect(self.endpoint(new)?)?)?);
        let status = self.wait_until_following(&old)?;
        let json = |line: String| self.installation.json(old.region, &line);
        let volumes = self.installation.list(&[old.region], "volume")?;
        if volumes.get(&old).is_some_and(|volume| volume["id"] == *self.ids[&index]) {
            ensure!(lost.is_empty(), "neither region has the acknowledged rows {lost:?}");
            return Ok(());
        }
        self.ids.remove(&index);
        let kept = items(&status["unreplicated"]).last();
        let kept = text(&kept.with_context(|| format!("it has kept nothing: {status}"))?["volume"]);
        eventually(|| json(format!("volume show {kept}")))?;
        if lost.is_empty() {
            return json(format!("volume delete {kept}")).map(drop);
        }
        let port = self.installation.port(old.region);
        let cluster = json(format!("cluster create {kept} --existing-volume --port {port}"))?;
        let found = client::rows(&mut client::connect(writer_endpoint(&cluster)?)?)?;
        rows.settle(found).with_context(|| format!("volume {kept}"))?;
        json(format!("cluster delete {kept} --yes")).map(drop)
    }
}
