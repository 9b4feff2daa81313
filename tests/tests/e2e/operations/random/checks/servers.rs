//! The clusters' states, and each server's rows, version and settings.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use serde_json::{Value, json};

use crate::operations::random::client;
use crate::operations::random::executor::Executor;
use crate::operations::random::installation::{eventually, items, text};
use crate::operations::random::model::State;
use crate::operations::random::model::settings::{NEEDS_RESTART, WATCHED};
use crate::operations::random::operation::Name;

/// Connects past the routers, which would wait for an instance that is not ready.
fn connect(instance: &Value) -> Result<Client> {
    client::connect(text(&instance["address"]).parse()?)
}

impl Executor<'_> {
    /// Checks the list of clusters and every writer, and that each writer endpoint leads to the right one.
    pub fn check_writers(&mut self) -> Result<()> {
        let (listed, expected) = (self.clusters.keys(), self.model.clusters.keys());
        ensure!(listed.clone().eq(expected.clone()), "clusters are {listed:?}, not {expected:?}");
        let mut writers = Vec::new();
        for (name, cluster) in &self.clusters {
            let writer = self.check_cluster(name, cluster);
            let writer = writer.with_context(|| format!("cluster {name}: {cluster}"))?;
            writers.extend(writer.map(|session| (name.clone(), session)));
        }
        for name in self.model.running() {
            let number = client::next_number();
            client::connect(self.endpoint(&name)?)
                .and_then(|mut session| client::insert(&mut session, number))
                .with_context(|| format!("the writer endpoint of {name} takes no row"))?;
            self.model.write(&name, |rows| rows.require(number));
        }
        for (name, mut session) in writers {
            let found = client::rows(&mut session)?;
            for index in self.model.members(&name) {
                let rows = &mut self.model.volumes[index].contents.rows;
                rows.settle(found.clone()).with_context(|| format!("the writer of {name}"))?;
            }
        }
        Ok(())
    }

    /// Waits until every replica has its writer's rows and settings.
    pub fn check_replicas(&mut self) -> Result<()> {
        for name in self.model.running() {
            let writers = usize::from(self.model.primary(&name) == name);
            if self.model.clusters[&name].instances > writers {
                let cluster = eventually(|| self.check_replicas_of(&name, writers));
                let cluster = cluster.with_context(|| format!("the replicas of {name}"))?;
                self.clusters.insert(name, cluster);
            }
        }
        Ok(())
    }

    /// `sixfold settings show` has the model's values, also for a cluster that does not run.
    pub fn check_shown_settings(&self, name: &Name) -> Result<()> {
        let shown = self
            .installation
            .json(name.region, &format!("settings show --volume {}", name.text))?;
        for setting in WATCHED {
            let strongest = items(&shown["settings"])
                .find(|of| of["name"] == setting && of["state"] != "left_out");
            let given = strongest
                .filter(|of| !["default", "initdb", "fixed"].contains(&text(&of["origin"])));
            // The elements of a list may be quoted.
            let found = given.map(|of| text(&of["value"]).replace('"', ""));
            let allowed = self.model.setting(name, setting);
            ensure!(
                allowed.iter().any(|value| *value == found.as_deref()),
                "`settings show` has {strongest:?} for {name}, not one of {allowed:?} as its {setting}"
            );
        }
        Ok(())
    }

    /// Returns a session on its writer, if it must have one.
    fn check_cluster(&self, name: &Name, listed: &Value) -> Result<Option<Client>> {
        let cluster = &self.model.clusters[name];
        let version =
            self.model.volumes[self.model.find(name).context("a volume")?].contents.version;
        let state = match cluster.state {
            State::Running => "available",
            State::Stopped => "stopped",
            State::Paused => "paused",
        };
        let expected = [
            ("state", json!(state)),
            ("engine_version", json!(version.to_string())),
            ("auto_pause_seconds", json!(cluster.pauses.then_some(3))),
        ];
        for (field, value) in expected {
            ensure!(listed[field] == value, "its {field} is not {value}");
        }
        let mut parameters = listed["parameters"].as_object().context("parameters")?.clone();
        parameters.remove("sixfold.discard_inherited");
        ensure!(
            json!(parameters) == json!(cluster.parameters),
            "its parameters are not {:?}",
            cluster.parameters
        );
        let instances: Vec<&Value> = items(&listed["instances"]).collect();
        ensure!(instances.len() == cluster.instances, "it must have {}", cluster.instances);
        if cluster.state != State::Running {
            ensure!(instances.iter().all(|instance| connect(instance).is_err()), "it still runs");
            return Ok(None);
        }
        if self.model.primary(name) != *name {
            return Ok(None);
        }
        let writer = instances.iter().find(|instance| instance["role"] == "writer");
        let writer = writer.filter(|writer| writer["state"] == "available").context("no writer")?;
        let mut session = connect(writer)?;
        self.check_server(name, writer, &mut session)?;
        Ok(Some(session))
    }

    /// Checks an instance's role, version and settings.
    fn check_server(&self, name: &Name, instance: &Value, session: &mut Client) -> Result<()> {
        let row = session.query_one(
            "select pg_is_in_recovery(), current_setting('server_version_num')::int / 10000,
                    array(select current_setting(name) from unnest($1::text[]) name)",
            &[&&WATCHED[..]],
        )?;
        let (is_replica, version, values): (bool, i32, Vec<String>) =
            (row.get(0), row.get(1), row.get(2));
        ensure!(is_replica == (instance["role"] == "replica"), "{instance} has the other role");
        let contents = &self.model.volumes[self.model.find(name).context("a volume")?].contents;
        ensure!(u32::try_from(version)? == contents.version, "it runs version {version}");
        for (setting, found) in WATCHED.into_iter().zip(values) {
            let default = self.installation.defaults[setting].as_str();
            let mut allowed = self.model.setting(name, setting);
            // No cluster marks a change that it inherits from another region.
            let cluster = &self.model.clusters[name];
            let is_inherited = setting == NEEDS_RESTART.0
                && self.regions.len() > 1
                && !cluster.parameters.contains_key(setting);
            if instance["pending_reboot"] == true || is_inherited {
                allowed.extend(cluster.pending(setting));
            }
            let allowed: Vec<&str> =
                allowed.into_iter().map(|value| value.unwrap_or(default)).collect();
            ensure!(
                allowed.contains(&found.as_str()),
                "{setting} is `{found}`, not one of {allowed:?}"
            );
        }
        Ok(())
    }

    /// Returns the cluster's description.
    fn check_replicas_of(&self, name: &Name, writers: usize) -> Result<Value> {
        let cluster =
            self.installation.json(name.region, &format!("cluster show {}", name.text))?;
        let is_ready = |of: &&Value| of["role"] == "replica" && of["state"] == "available";
        let replicas: Vec<&Value> = items(&cluster["instances"]).filter(is_ready).collect();
        let count = self.model.clusters[name].instances - writers;
        ensure!(replicas.len() == count, "not all are available: {cluster}");
        for replica in replicas {
            let mut session = connect(replica)?;
            let found: BTreeSet<i64> = client::rows(&mut session)?;
            let index = self.model.find(name).context("a volume")?;
            self.model.volumes[index].contents.rows.clone().settle(found)?;
            self.check_server(name, replica, &mut session)?;
        }
        Ok(cluster)
    }
}
