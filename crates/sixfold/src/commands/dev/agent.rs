//! The agent of a development cluster. It runs the clusters and instances that are created through the API. It also
//! shows the members of `dev up` as the cluster `main`, and stops and restarts them on request.
//!
//! Its addresses are 127.H.L.x, where H and L are the bytes of the cluster's two ports, so that development clusters
//! on one machine do not collide.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use agent::{Files, Instance};
use anyhow::Context as _;
use registry::{Client, ClusterChange, ClusterPhase, DbState, ExternalCluster};
use rustix::process::Signal;

use super::layout::{CONTROL, Layout, MAIN_VOLUME, NODES, REPLICAS, ROUTER, SPARES, Saved, WRITER};
use super::member::{self, Member, Role};
use super::request::{Request, ask};
use super::supervisor::Supervisor;
use crate::commands::agent::ROUTER_NAME;
use crate::commands::agent::children::is_service;
use crate::output::say;
use system::processes::{INSTANCE_PROGRAMS, Process, working_in};
use system::signals;

/// The member's name, and its directory's.
pub(crate) const AGENT: &str = "agent";
/// The database works without the agent, so `dev up` waits for it no longer.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// A daemon refuses the option twice, so it is given either for `dev up` or for the cluster's record.
const FORWARD_WRITES: &str = "--write-forwarding=on";

/// The agent's command line, without what every member gets.
pub(super) fn arguments(saved: &Saved) -> Vec<String> {
    let block = |port: u16| format!("127.{}.{}.0/24", port >> 8, port & 0xff);
    let addresses = [saved.port, saved.port.saturating_add(1)].map(block).join(",");
    let fixed = ["agent", "--dev", "--name=local", "--az=a,b,c", "--control", saved.control()];
    let mut arguments: Vec<String> = fixed.map(str::to_owned).into();
    arguments.push(format!("--addresses={addresses}"));
    arguments.extend(saved.cache_size.map(|bytes| format!("--cache-size={bytes}")));
    arguments
}

/// What a member's command line gets beyond its own: the agent the CA, and an instance what was set through the API.
pub(super) fn more_arguments(
    member: Member,
    layout: &Layout,
    saved: &Saved,
) -> Vec<std::ffi::OsString> {
    if member.role == Role::Agent && saved.tls {
        return vec!["--ca".into(), super::credentials::directory(layout).into()];
    }
    let Some(started) = Files::new(&layout.dir.join(AGENT)).started(member.name) else {
        return Vec::new();
    };
    let Instance { record, parameters, forwards_writes, .. } = started.instance;
    let forwards = (forwards_writes && !saved.write_forwarding).then(|| FORWARD_WRITES.to_owned());
    let set = parameters.iter().map(|(name, value)| format!("--set={name}={value}"));
    set.chain([format!("--tier={}", record.tier)]).chain(forwards).map(Into::into).collect()
}

/// Starts the agent and waits until it shows `main`. Its members run, so that is not stopped any more.
pub(super) fn start(supervisor: &mut Supervisor) -> anyhow::Result<()> {
    let control = Client::new(supervisor.saved.control());
    if control.cluster(MAIN_VOLUME).is_ok_and(|it| it.cluster.phase == ClusterPhase::Stopped) {
        control.change_cluster(MAIN_VOLUME, vec![ClusterChange::Start])?;
    }
    supervisor.start(member::find(&supervisor.saved, AGENT)?)?;
    let has_volume = control.volumes().is_ok_and(|all| all.iter().any(|it| it.name == MAIN_VOLUME));
    let is_shown = || {
        let is_heard =
            control.hosts().is_ok_and(|all| all.iter().any(|it| it.seen_ms_ago.is_some()));
        is_heard && control.cluster(MAIN_VOLUME).is_ok_and(|it| it.state != DbState::Modifying)
    };
    let begun = Instant::now();
    while has_volume && signals::requests() == 0 && !is_shown() {
        if supervisor.end_of(AGENT).is_some() || begun.elapsed() > READY_WITHIN {
            say(&format!(
                "warning: the agent is not ready; see {}",
                supervisor.layout.log(AGENT).display()
            ));
            break;
        }
        supervisor.turn()?;
    }
    Ok(())
}

/// Every process that the agent has started, and their children.
pub(super) fn children(layout: &Layout, saved: &Saved) -> Vec<Process> {
    let dir = layout.dir.join(AGENT);
    let own = Files::new(&dir).all_started().into_iter().map(|started| started.instance.record);
    let own = own.filter(|record| !record.listener.external);
    let own: Vec<PathBuf> =
        own.filter_map(|record| saved.instance(&record.process).canonicalize().ok()).collect();
    let mut found = working_in(&dir.join(ROUTER_NAME), INSTANCE_PROGRAMS);
    if !own.is_empty() {
        let is_own =
            |it: &Process| it.cwd().is_some_and(|cwd| own.iter().any(|dir| cwd.starts_with(dir)));
        found.extend(working_in(&saved.instances, INSTANCE_PROGRAMS).into_iter().filter(is_own));
    }
    found
}

/// Asks those daemons and the router to shut down, and returns them.
pub(super) fn terminate_children(layout: &Layout, saved: &Saved) -> Vec<Process> {
    let services = children(layout, saved).into_iter().filter(|process| is_service(*process));
    services.filter(|process| process.signal(Signal::TERM).is_ok()).collect()
}

/// A development cluster, as its agent sees it.
pub(crate) struct Development {
    layout: Layout,
}

impl Development {
    /// The cluster that has this agent's directory.
    pub fn around(agent: &Path) -> anyhow::Result<Development> {
        Ok(Development { layout: Layout::new(agent.parent().context("--dir has no parent")?)? })
    }

    /// Read each time, since replicas come and go.
    fn saved(&self) -> anyhow::Result<Saved> {
        self.layout.load()?.context("the development cluster has been removed")
    }

    /// The directories of the instances and of the logs.
    pub fn directories(&self) -> anyhow::Result<(PathBuf, PathBuf)> {
        Ok((self.saved()?.instances, self.layout.logs()))
    }

    /// The names that members have, or may get.
    pub fn reserved() -> impl Iterator<Item = String> {
        let all =
            [&[CONTROL, WRITER, ROUTER, AGENT, "api", "primary"][..], &NODES, &SPARES, &REPLICAS];
        all.concat().into_iter().map(str::to_owned)
    }

    /// The members on the main volume.
    pub fn cluster(&self) -> anyhow::Result<ExternalCluster> {
        let saved = self.saved()?;
        let is_main = |it: &Member| it.role == Role::Compute && !saved.served.contains_key(it.name);
        let describe = |member: Member| {
            let zone = member.az().unwrap_or_default().to_owned();
            Some((member.name.to_owned(), zone, member.address(&saved).parse().ok()?))
        };
        Ok(ExternalCluster {
            name: MAIN_VOLUME.to_owned(),
            writer: saved.endpoint().parse()?,
            instances: member::all(&saved).filter(is_main).filter_map(describe).collect(),
        })
    }

    /// A member's process.
    pub fn process(&self, name: &str) -> Option<Process> {
        Process::from_file(&self.layout.pid_file(name))
    }

    /// Has `dev up` start a member.
    pub fn start(&self, name: &str) -> anyhow::Result<()> {
        ask(&self.layout, &Request::Start(name.to_owned())).map(drop)
    }

    /// The rules of `main`, which admit everybody on this machine; they also apply where there is no password to ask for.
    pub fn hba(&self, instance: &Instance) -> Option<PathBuf> {
        let is_open = instance.cluster == MAIN_VOLUME || !instance.has_master;
        is_open.then(|| self.saved().ok().map(|saved| saved.hba())).flatten()
    }

    /// The options of `dev up` that apply to an instance which the agent starts.
    pub fn options(&self, instance: &Instance) -> anyhow::Result<Vec<String>> {
        let saved = self.saved()?;
        let mut options = vec![format!("--az-latency={}", saved.az_latency.to_flag())];
        let cache_limit = saved.cache_limit.filter(|_| instance.engine.profile().has_cache_limit);
        options.extend(cache_limit.map(|bytes| format!("--cache-limit={bytes}")));
        let forwards = saved.write_forwarding && instance.cluster == MAIN_VOLUME;
        options.extend((forwards && !instance.forwards_writes).then(|| FORWARD_WRITES.to_owned()));
        let settings = saved.settings.iter().filter(|_| instance.cluster == MAIN_VOLUME);
        options.extend(settings.map(|(name, value)| format!("--set={name}={value}")));
        Ok(options)
    }
}
