//! Runs a sequence with the real binary, and takes the same steps in the model.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use backup::Time;
use serde_json::Value;
use tests::hard::value;

use super::client::{self, Writer};
use super::commands::Command;
use super::installation::{Installation, eventually, items, writer_endpoint};
use super::model::Model;
use super::operation::{Action, Name, Operation, Point, Region, SET_UP};

pub struct Executor<'a> {
    pub installation: &'a Installation,
    pub model: Model,
    /// The regions that the sequence has used so far.
    pub regions: &'static [Region],
    /// The clusters as they were last listed.
    pub clusters: BTreeMap<Name, Value>,
    /// The ids of the model's volumes, from when each was first listed.
    pub ids: BTreeMap<usize, String>,
    /// When each step's command was started.
    pub times: Vec<Time>,
    /// The commands so far, with their outcomes.
    pub transcript: Vec<String>,
}

impl<'a> Executor<'a> {
    pub fn new(installation: &'a Installation) -> Executor<'a> {
        Executor {
            installation,
            model: Model::new(),
            regions: &[Region::East],
            clusters: BTreeMap::new(),
            ids: BTreeMap::new(),
            times: Vec::new(),
            transcript: Vec::new(),
        }
    }

    /// Runs the next operation of a sequence and checks everything. Returns whether it was refused.
    pub fn step(&mut self, sequence: &[Operation]) -> Result<bool> {
        let operation = &sequence[self.model.step];
        let Operation { name, action, .. } = operation;
        let refusal = self.model.refusal(operation);
        let succeeds = refusal.is_none();
        if name.region == Region::West || *action == Action::RotateKey {
            self.regions = &Region::BOTH;
        }
        self.prepare(operation, sequence).context("before the command")?;
        let old_writer = self.writer_name(name);
        let old_keys =
            (*action == Action::RotateKey).then(|| self.keys(name.region)).transpose()?;
        let written = self.model.written_during(operation);
        let endpoint = written.as_ref().map(|name| self.endpoint(name)).transpose()?;
        let keeps_unlogged = matches!(action, Action::Upgrade { .. } | Action::Reboot);
        let unlogged = endpoint.filter(|_| keeps_unlogged).map(write_unlogged).transpose()?;
        let start = |address| Writer::start(address, action.is_planned_stop());
        let writer = endpoint.map(start).transpose()?;

        let just_before = Instant::now();
        self.times.push(Time::now());
        let started = (just_before, Instant::now());
        self.run(operation, refusal.as_deref())?;
        // At once, since a router may hold the client until a writer is ready.
        self.clusters = self.installation.list(self.regions, "cluster")?;
        let attempts = writer.map(|writer| writer.finish(started)).unwrap_or_default();

        let may_interrupt =
            action.is_planned_stop() || matches!(action, Action::GlobalFailover { .. });
        ensure!(
            (succeeds && may_interrupt) || attempts.iter().all(|attempt| attempt.is_acknowledged),
            "the client's session was ended"
        );
        let before = self.model.clone();
        self.model.apply(operation, &attempts);
        match action {
            _ if !succeeds => {}
            Action::Pause => self.wait_for_state(name, "paused")?,
            // The client is served as soon as the writer is ready, and no command waits for the status to follow.
            Action::Wake => self.wait_for_state(name, "available")?,
            Action::Failover => {
                ensure!(self.writer_name(name) != old_writer, "the writer is the same")
            }
            Action::Reboot => {
                ensure!(self.writer_name(name) == old_writer, "the writer has changed")
            }
            _ => {}
        }
        self.check_writers()?;
        if let Some((address, number)) = endpoint.zip(unlogged) {
            let sql = format!("select count(*) = 1 from public.scratch where number = {number}");
            ensure!(
                value::<bool>(&mut client::connect(address)?, &sql)?,
                "an unlogged row is lost"
            );
        }
        if let Some(old_keys) = old_keys {
            self.check_keys(&old_keys)?;
        }
        if succeeds && matches!(action, Action::GlobalFailover { .. }) {
            self.check_rejoined(&before, name, &attempts)?;
        }
        self.check_names(operation)?;
        self.check_replicas()?;
        // It reads the volume, which costs more than the other checks.
        let may_change_settings = matches!(
            action,
            Action::Serve { .. }
                | Action::Set(_)
                | Action::Unset(_)
                | Action::AlterSystem(_)
                | Action::Rewind { .. }
                | Action::Undo { .. }
                | Action::Upgrade { .. }
        );
        if may_change_settings && operation.kind != SET_UP && self.clusters.contains_key(name) {
            self.check_shown_settings(name)?;
        }
        Ok(!succeeds)
    }

    /// Removes what the sequence has made.
    pub fn clean_up(&mut self) -> Result<()> {
        self.transcript.push("(deleting everything)".to_owned());
        // Their archivers have had a whole sequence to stop.
        self.installation.remove_old_backups(self.regions)?;
        self.model.globals.keys().try_for_each(|name| self.installation.end_global(name))?;
        self.installation.delete_all(self.regions)
    }

    pub fn endpoint(&self, cluster: &Name) -> Result<SocketAddr> {
        writer_endpoint(
            self.clusters.get(cluster).with_context(|| format!("no cluster {cluster}"))?,
        )
    }

    /// Waits for what the manual tells a user to wait for.
    fn prepare(&self, operation: &Operation, sequence: &[Operation]) -> Result<()> {
        let Operation { name, action, .. } = operation;
        let json = |line: String| self.installation.json(name.region, &line);
        let is_lazy = self.model.find(name).is_some_and(|index| self.model.volumes[index].is_lazy);
        if is_lazy && matches!(action, Action::Clone { .. } | Action::Upgrade { .. }) {
            json(format!("volume files {} --wait", name.text))?;
        }
        // Nothing before a volume's first image can be restored.
        let now = Point::Moment(self.model.step);
        if sequence.iter().any(|later| later.action.point() == Some(&now)) {
            let written = self.model.written_during(operation).context("a moment has a client")?;
            let primary = self.model.primary(&written);
            let id = &self.ids[&self.model.find(&primary).context("it has a volume")?];
            eventually(|| {
                let status = self.installation.json(primary.region, "backup status")?;
                let backup = items(&status["volumes"]).find(|volume| volume["id"] == **id);
                ensure!(
                    backup.is_some_and(|of| of["latest_time"].is_string()),
                    "no image: {status}"
                );
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Runs an operation's commands, which must succeed, or be refused with these words.
    fn run(&mut self, operation: &Operation, refusal: Option<&str>) -> Result<()> {
        for command in self.commands(operation)? {
            let begun = Instant::now();
            let (line, error) = match &command {
                Command::Sixfold(region, arguments) => {
                    let output = self.installation.run(*region, arguments)?;
                    let said = String::from_utf8_lossy(&output.stderr).into_owned();
                    let error = match output.status.code() {
                        Some(0) => None,
                        Some(1) => Some(said),
                        _ => bail!("{arguments:?} ended with {}: {said}", output.status),
                    };
                    (format!("{}: sixfold {}", region.name(), arguments.join(" ")), error)
                }
                Command::Sql(statements) => {
                    let outcome = self.run_sql(&operation.name, statements);
                    let error = outcome.err().map(|error| format!("{error:#}"));
                    (format!("{}: {}", operation.name, statements.join("; ")), error)
                }
            };
            let outcome = if error.is_some() { "refused" } else { "done" };
            let (step, seconds) = (self.model.step, begun.elapsed().as_secs_f64());
            self.transcript.push(format!("{step:2}. {line}  ({outcome}, {seconds:.1} s)"));
            match (error, refusal) {
                (None, None) => {}
                (None, Some(cause)) => bail!("it should have been refused with `{cause}`"),
                (Some(said), None) => bail!("it should have succeeded:\n{said}"),
                (Some(said), Some(cause)) => {
                    ensure!(said.contains(cause), "the refusal does not say `{cause}`:\n{said}");
                    break;
                }
            }
        }
        Ok(())
    }

    fn run_sql(&self, cluster: &Name, statements: &[String]) -> Result<()> {
        let mut session = client::connect(self.endpoint(cluster)?)?;
        Ok(statements.iter().try_for_each(|statement| session.batch_execute(statement))?)
    }

    /// Waits until a cluster and all its instances have this state.
    fn wait_for_state(&mut self, name: &Name, state: &str) -> Result<()> {
        self.clusters = eventually(|| {
            let clusters = self.installation.list(self.regions, "cluster")?;
            let cluster = clusters.get(name).context("the cluster is gone")?;
            let has_state =
                items(&cluster["instances"]).chain([cluster]).all(|part| part["state"] == state);
            ensure!(has_state, "it is not {state}: {cluster}");
            Ok(clusters)
        })?;
        Ok(())
    }
}

fn write_unlogged(address: SocketAddr) -> Result<i64> {
    let number = client::next_number();
    client::connect(address)?.execute("insert into public.scratch values ($1)", &[&number])?;
    Ok(number)
}
