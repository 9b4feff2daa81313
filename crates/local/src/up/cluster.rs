//! Has the agent run the cluster `main`, and waits until that takes writes (rule V400).

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use compute::server::directories::remove_instance;
use registry::{
    Client, ClusterPhase, ClusterUpdate, CreateVolume, DbState, HostMark, ObservedCluster,
    Parameters, ProblemCode, WithEngine,
};
use system::processes::Process;
use system::{say, signals};

use super::{agent, free_space, locale, ready};
use crate::clusters::{main, requests};
use crate::directory::layout::Layout;
use crate::directory::names::{AGENT, CONTROL, HOST, MAIN_VOLUME, NODES, WRITER};
use crate::directory::saved::{Pending, Saved};
use crate::members::member::log_tail;
use crate::supervisor::parent::Supervisor;

/// Nodes that may be down while four of six take a write.
const WRITING_SPARES: usize = quorum::can_lose(types::COPIES);
/// A cluster that is shown as failed for so long does not start.
const FAILED_AFTER: Duration = Duration::from_secs(10);
/// The database works without its replicas, so `dev up` waits for them no longer.
const SETTLES_WITHIN: Duration = Duration::from_secs(20);

/// The cluster in this run.
pub(crate) struct Main {
    control: Client,
    name: String,
    id: u64,
    /// As they were before this run.
    parameters: Parameters,
    failed_since: Option<Instant>,
}

/// Lets the agent begin. A cluster that is about to change is stopped first, so that no instance starts with the old options.
pub(crate) fn release_agent(supervisor: &mut Supervisor) -> anyhow::Result<bool> {
    let saved = supervisor.saved.clone();
    let control = Client::new(saved.control());
    let is_stopped = retry(supervisor, "the control plane", || {
        if control.host_marks()?.iter().any(|(_, mark)| *mark == HostMark::Drained) {
            control.mark_host(HOST, HostMark::Drained, false)?;
        }
        let all = control.observe_clusters()?;
        for status in all.iter().filter(|status| is_served(&saved, status)) {
            let delete = ClusterUpdate::Delete { keep_volume: true };
            match control.update_cluster(&status.cluster.name, vec![delete]) {
                // It has been given deletion protection, and so stays.
                Err(error) if error.code() == Some(ProblemCode::Invalid) => {}
                outcome => drop(outcome?),
            }
        }
        let Some(ObservedCluster { cluster, .. }) = main::find(&saved, &all) else {
            return Ok(true);
        };
        let changes = main::changes(&saved, &all, cluster, has_database(&control, &cluster.name)?);
        if cluster.phase == ClusterPhase::Running && !changes.is_empty() {
            control.update_cluster(&cluster.name, vec![ClusterUpdate::Stop])?;
        }
        Ok(true)
    })?;
    if !is_stopped {
        return Ok(false);
    }
    // Only a cache; earlier releases have no record of it.
    for name in
        std::mem::take(&mut supervisor.saved.served).keys().filter(|_| saved.main_id.is_none())
    {
        remove_instance(&saved.instance(name)).ok();
    }
    supervisor.layout.save(&supervisor.saved)?;
    agent::release(supervisor).map(|()| true)
}

fn is_served(saved: &Saved, status: &ObservedCluster) -> bool {
    status.cluster.instances.iter().any(|instance| saved.served.contains_key(&instance.process))
}

fn has_database(control: &Client, name: &str) -> Result<bool, registry::Error> {
    Ok(control.volumes_in_brief()?.iter().any(|volume| volume.name == name && volume.initialized))
}

/// Repeats `attempt` until it is done, also while the control plane or the nodes are not ready for it.
fn retry(
    supervisor: &mut Supervisor,
    what: &str,
    mut attempt: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<bool> {
    let may_pass = |error: &registry::Error| {
        error.is_temporary()
            || matches!(error.code(), Some(ProblemCode::TooFewNodes | ProblemCode::Internal))
    };
    ready::wait_for(supervisor, what, &[CONTROL, AGENT], WRITING_SPARES, || match attempt() {
        Err(error) if error.downcast_ref().is_some_and(may_pass) => Ok(false),
        outcome => outcome,
    })
}

/// Creates the volume unless another region is to seed it. Asking again finishes a creation that a crash has interrupted.
fn ensure_volume(control: &Client, saved: &Saved) -> anyhow::Result<bool> {
    let all = control.observe_clusters()?;
    let own = main::find(saved, &all).map(|status| &status.cluster);
    if own.is_some_and(|cluster| matches!(cluster.phase, ClusterPhase::Deleting { .. })) {
        return Ok(false);
    }
    let name = own.map_or(MAIN_VOLUME, |cluster| &cluster.name).to_owned();
    let is_seeded = saved.regions.is_later() || own.is_some_and(|cluster| cluster.secondary);
    let is_created = control.volume_named(&name)?.is_some_and(|volume| !volume.groups.is_empty());
    if !is_seeded && !is_created {
        let engine = saved.engine.choose_version(locale::version(saved))?;
        let volume = CreateVolume { name, group_bytes: saved.group_size, limit_bytes: None };
        control.create_volume_with_engine(&WithEngine { volume, engine })?;
    }
    Ok(true)
}

/// What is being deleted still has its names and ports. An earlier release's record does not change until it is converted.
fn is_deleting(status: &ObservedCluster) -> bool {
    matches!(status.cluster.phase, ClusterPhase::Deleting { keep_volume: true })
        || status.cluster.name == MAIN_VOLUME
            && !status.cluster.external
            && status.instances.iter().any(|instance| instance.state == DbState::Deleting)
}

impl Main {
    /// Creates the volume and the cluster if need be, applies the options and starts it. `None` when asked to stop meanwhile.
    pub fn start(supervisor: &mut Supervisor) -> anyhow::Result<Option<Main>> {
        let saved = supervisor.saved.clone();
        let control = Client::new(saved.control());
        let mut started = None;
        let mut request = || {
            let mut all = control.observe_clusters()?;
            if all.iter().any(is_deleting) {
                return Ok(false);
            }
            if main::find(&saved, &all).is_none() {
                let volume = admin::volumes::find(&control, MAIN_VOLUME)?;
                let engine = control.volume_with_engine(volume.id)?.engine;
                all.push(requests::create(&control, MAIN_VOLUME, engine, saved.port)?);
            }
            let own = &main::find(&saved, &all).context("the cluster has been deleted")?.cluster;
            let mut changes = main::changes(&saved, &all, own, has_database(&control, &own.name)?);
            if matches!(own.phase, ClusterPhase::Stopped | ClusterPhase::Paused) {
                changes.insert(0, ClusterUpdate::Start);
            }
            if !changes.is_empty() {
                control.update_cluster(&own.name, changes)?;
            }
            started = Some(own.clone());
            Ok(true)
        };
        if retry(supervisor, "the volume", || ensure_volume(&control, &saved))?
            && agent::wait_until_registered(supervisor)?
        {
            retry(supervisor, "the cluster", &mut request)?;
        }
        let Some(cluster) = started else { return Ok(None) };
        let (profile, version) = (cluster.engine.profile(), &cluster.engine.version);
        if profile.server != profile.title {
            say(&format!(
                "the server is {} {version}; --engine-version chooses another for a new cluster",
                profile.server
            ));
        }
        let (id, name, parameters) = (cluster.endpoints_id(), cluster.name, cluster.parameters);
        Ok(Some(Main { control, name, id, parameters, failed_since: None }))
    }

    /// The directory of the instance that is the writer or is to become it. Fails if that does not start.
    pub fn writer(&mut self, layout: &Layout, saved: &Saved) -> anyhow::Result<Option<PathBuf>> {
        let Ok(status) = self.control.observe_cluster(&self.name) else { return Ok(None) };
        self.failed_since = (status.state == DbState::Failed)
            .then(|| self.failed_since.unwrap_or_else(Instant::now));
        if self.failed_since.is_some_and(|since| since.elapsed() > FAILED_AFTER) {
            bail!("cluster {} has failed: {}", self.name, status.problem.unwrap_or_default());
        }
        let Some(at) = writer_position(&status) else { return Ok(None) };
        let (process, seen) = (&status.cluster.instances[at].process, &status.instances[at]);
        if seen.state == DbState::Failed && Process::from_file(&layout.pid_file(process)).is_none()
        {
            let (log, hint) = (layout.log(process), free_space::hint(layout, saved));
            match log_tail(&log, 15).as_str() {
                "" => bail!(
                    "{hint}{} does not start: {}",
                    seen.name,
                    seen.problem.as_deref().unwrap_or("")
                ),
                tail => bail!(
                    "{hint}{} keeps exiting; last lines of {}:\n{tail}",
                    seen.name,
                    log.display()
                ),
            }
        }
        Ok(Some(saved.instance(process)))
    }

    /// Waits until a write is committed, and the writer endpoint leads to where it was.
    pub fn wait_for_write(&mut self, supervisor: &mut Supervisor) -> anyhow::Result<bool> {
        let (layout, saved) = (supervisor.layout.clone(), supervisor.saved.clone());
        // The router would hold us, and a failure meanwhile be seen late: it is asked when the server is there.
        ready::wait_for(supervisor, "the first write", &[CONTROL, AGENT], WRITING_SPARES, || {
            let is_written = |dir: PathBuf| saved.engine.confirm_write(&dir);
            Ok(self.writer(&layout, &saved)?.is_some_and(is_written)
                && saved.engine.answers_at(saved.port))
        })
    }

    /// Waits until the volume holds a database.
    pub fn wait_for_database(&mut self, supervisor: &mut Supervisor) -> anyhow::Result<bool> {
        let (layout, saved) = (supervisor.layout.clone(), supervisor.saved.clone());
        ready::wait_for(supervisor, "the database", &[CONTROL, AGENT], NODES.len(), || {
            self.writer(&layout, &saved)?;
            Ok(has_database(&self.control, &self.name).unwrap_or(false))
        })
    }

    /// Notes that the cluster has the options. Its record may have lost replicas since the last run.
    pub fn confirm(&self, supervisor: &mut Supervisor) -> anyhow::Result<()> {
        let saved = &mut supervisor.saved;
        saved.main_id = Some(self.id);
        saved.pending = Pending::default();
        saved.failed_writer = None;
        if let Ok(ObservedCluster { cluster, .. }) = self.control.observe_cluster(&self.name) {
            let is_gone =
                |name: &&str| cluster.instances.iter().all(|known| known.process != *name);
            for name in saved.replicas().filter(is_gone) {
                saved.replicas.remove(name);
                saved.http.remove(name);
            }
        }
        supervisor.layout.save(saved)
    }

    /// After a failed start, takes back this run's `--set` options: without a running cluster, no command could.
    pub fn withdraw(&self, supervisor: &mut Supervisor) -> anyhow::Result<()> {
        let (saved, status) = (&mut supervisor.saved, self.control.observe_cluster(&self.name)?);
        let writer = writer_position(&status).map(|at| &status.cluster.instances[at].process);
        saved.failed_writer = writer.cloned();
        let mut parameters = status.cluster.parameters.clone();
        for name in &saved.pending.settings {
            let given = saved.settings.remove(name);
            parameters.remove(name);
            let before = self.parameters.get(name).filter(|before| Some(*before) != given.as_ref());
            parameters.extend(before.map(|before| (name.clone(), before.clone())));
        }
        if !std::mem::take(&mut saved.pending.settings).is_empty() {
            self.control.update_cluster(&self.name, vec![ClusterUpdate::Parameters(parameters)])?;
            say("the cluster did not start, so it does not keep this run's --set options");
        }
        supervisor.layout.save(saved)
    }

    /// Waits until every instance is available or has failed. Returns the writer's directory.
    pub fn settle(&self, supervisor: &mut Supervisor) -> anyhow::Result<PathBuf> {
        let begun = Instant::now();
        loop {
            let status = self.control.observe_cluster(&self.name).ok();
            let is_late = begun.elapsed() > SETTLES_WITHIN;
            if is_late {
                say(&format!(
                    "warning: not all instances are ready yet; see `sixfold cluster show {}`",
                    self.name
                ));
            }
            if status.as_ref().is_some_and(is_settled) || is_late || signals::requests() > 0 {
                let writer = status.as_ref().and_then(|status| {
                    status.cluster.instances.get(writer_position(status).unwrap_or(0))
                });
                return Ok(supervisor.saved.instance(writer.map_or(WRITER, |it| &it.process)));
            }
            supervisor.turn()?;
        }
    }
}

fn writer_position(status: &ObservedCluster) -> Option<usize> {
    status.instances.iter().position(|instance| instance.is_writer)
}

fn is_settled(status: &ObservedCluster) -> bool {
    let is_changing = |state| {
        matches!(
            state,
            DbState::Creating | DbState::Starting | DbState::Modifying | DbState::Deleting
        )
    };
    !is_changing(status.state) && !status.instances.iter().any(|seen| is_changing(seen.state))
}
