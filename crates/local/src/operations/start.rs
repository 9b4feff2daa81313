//! `dev start`, and waiting until a process that it, `replica add` or `dev serve` has asked for does its work.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use admin::{Terminal, wait_for};
use agent::Files;
use anyhow::{Context as _, anyhow, bail, ensure};
use registry::InstanceState;
use registry::{
    AssignedCluster, Client, ClusterPhase, ClusterRecord, DbState, InstanceAction, NodeState,
    local_names,
};
use system::processes::Process;
use system::say;

use crate::directory::layout::Layout;
use crate::directory::names::{AGENT, CONTROL, HOST};
use crate::directory::regions::target;
use crate::directory::saved::Saved;
use crate::members::member::{self, Member, Role, all, find, log_tail};
use crate::members::{holds, process_count};
use crate::supervisor::request::{Request, ask};

const READY_WITHIN: Duration = Duration::from_secs(300);
/// The agent gets so long to start a process while nothing says that it will.
const STARTS_WITHIN: Duration = Duration::from_secs(5);

/// Starts a process, or every process of a region, that is down. Returns a line that says so.
pub fn start(dir: &Path, name: &str, waits: bool) -> anyhow::Result<String> {
    match target(dir, name)? {
        (layout, Some(name)) => start_member(&layout, name, waits),
        (layout, None) => start_region(&layout, waits),
    }
}

fn start_member(layout: &Layout, name: &str, waits: bool) -> anyhow::Result<String> {
    let member = find(layout, &layout.require()?, name)?;
    let name = member.shown_name();
    if !member.role.is_run_by_agent() {
        let pid = ask(layout, &Request::Start(member.name.clone()))?;
        if waits {
            wait_until_ready(layout, &member, member.process(layout))?;
        }
        return Ok(format!("started {name} (process {})", pid.unwrap_or(0)));
    }
    ask(layout, &Request::Ping)?;
    let earlier = pid_text(layout, &member.name);
    check_is_wanted(layout, &member)?;
    let was_running = member.process(layout).is_some();
    holds::release(layout, &member.name)?;
    let process = wait_for_agent(layout, &member, &earlier, waits)?;
    Ok(match process {
        None => format!("the agent will start {name}"),
        Some(_) if was_running => format!("{name} is already running{}", process_note(process)),
        Some(_) => format!("started {name}{}", process_note(process)),
    })
}

/// Refuses an instance of a cluster that the agent knows to be stopped or paused.
fn check_is_wanted(layout: &Layout, member: &Member) -> anyhow::Result<()> {
    let all = Files::new(&layout.agent()).clusters();
    let Some(ClusterRecord { name, phase, .. }) =
        all.iter().find(|known| member.is_in(&known.name))
    else {
        return Ok(());
    };
    let state = match phase {
        ClusterPhase::Stopped => "stopped",
        ClusterPhase::Paused => "paused",
        _ => return Ok(()),
    };
    bail!("cluster {name} is {state}; run `sixfold cluster start {name}`")
}

pub(crate) fn process_note(process: Option<Process>) -> String {
    process.map(|process| format!(" (process {})", process.pid)).unwrap_or_default()
}

/// A region's instances are not waited for: they may need other regions, or a new copy of the volume.
fn start_region(layout: &Layout, waits: bool) -> anyhow::Result<String> {
    let saved = layout.require()?;
    let mut down = all(layout, &saved);
    down.retain(|member| member.process(layout).is_none());
    let region = &saved.regions.name;
    ensure!(!down.is_empty(), "region {region} is already running");
    ask(layout, &Request::Ping)?;
    holds::release_all(layout)?;
    let services = || down.iter().filter(|member| !member.role.is_run_by_agent());
    for member in services() {
        ask(layout, &Request::Start(member.name.clone()))?;
    }
    for member in services().filter(|_| waits) {
        wait_until_ready(layout, member, member.process(layout))?;
    }
    for router in down.iter().filter(|member| member.role == Role::Router) {
        wait_for_agent(layout, router, &pid_text(layout, &router.name), waits)?;
    }
    Ok(format!("started region {region} ({})", process_count(down.len())))
}

/// Changes whenever a process is started.
fn pid_text(layout: &Layout, name: &str) -> String {
    fs::read_to_string(layout.pid_file(name)).unwrap_or_default()
}

/// [`wait_for_agent`] for an instance that has just been added to its cluster.
pub(crate) fn wait_for_instance(
    layout: &Layout,
    daemon: &str,
    waits: bool,
) -> anyhow::Result<Option<Process>> {
    let (saved, earlier) = (layout.require()?, pid_text(layout, daemon));
    let agent = find(layout, &saved, AGENT)?;
    let name = local_names::of_daemon(daemon).unwrap_or_else(|| daemon.to_owned());
    let mut found = None;
    wait_for(READY_WITHIN, &Terminal, || {
        found = member::instances(layout, &saved).into_iter().find(|known| known.name == daemon);
        let is_expected = found.is_none() && agent.is_running(layout);
        Ok(is_expected.then(|| format!("the agent has not been told of {name}")))
    })?;
    match found {
        Some(member) => wait_for_agent(layout, &member, &earlier, waits),
        None => {
            say(&format!("{name} is not ready until the agent runs; see `sixfold status`"));
            Ok(None)
        }
    }
}

/// Waits until the agent has started the member, and if `waits` until that is ready. `earlier` is its old [`pid_text`]. If the agent
/// needs something first, says so and returns `None`.
fn wait_for_agent(
    layout: &Layout,
    member: &Member,
    earlier: &str,
    waits: bool,
) -> anyhow::Result<Option<Process>> {
    let (saved, begun, name) = (layout.require()?, Instant::now(), member.shown_name());
    let mut process = None;
    let waited = wait_for(READY_WITHIN, &Terminal, || {
        let text = pid_text(layout, &member.name);
        process = member.process(layout);
        if process.is_some() {
            return Ok(None);
        }
        ensure!(text == earlier || text.is_empty(), "it has exited");
        let (needed, patience) = match delay(layout, &saved, member)? {
            Delay::None => return Ok(Some(starting(&Client::new(saved.control()), member))),
            Delay::Agent => ("the agent runs", Duration::ZERO),
            Delay::Control => ("the control plane runs", STARTS_WITHIN),
            Delay::Writer => {
                ("its cluster has a writer", if waits { STARTS_WITHIN * 6 } else { Duration::ZERO })
            }
        };
        if begun.elapsed() < patience {
            return Ok(Some(format!("{name} does not start until {needed}")));
        }
        say(&format!("{name} is not ready until {needed}; see `sixfold status`"));
        Ok(None)
    });
    waited.map_err(|error| failure(layout, member, &error))?;
    if waits && process.is_some() {
        wait_until_ready(layout, member, process)?;
    }
    Ok(process)
}

/// What the agent may be waiting for.
enum Delay {
    None,
    Agent,
    Control,
    Writer,
}

fn delay(layout: &Layout, saved: &Saved, member: &Member) -> anyhow::Result<Delay> {
    let is_running = |name| anyhow::Ok(find(layout, saved, name)?.is_running(layout));
    if !is_running(AGENT)? {
        return Ok(Delay::Agent);
    }
    if !is_running(CONTROL)? {
        return Ok(Delay::Control);
    }
    let polled = Client::new(saved.control()).assigned_clusters(HOST, None);
    let Some(assignments) = polled.ok().and_then(|polled| polled.content) else {
        return Ok(Delay::Control);
    };
    let waits = |own: &AssignedCluster| {
        own.cluster.phase == ClusterPhase::Running
            && own.actions.get(&member.name) == Some(&InstanceAction::Wait)
    };
    Ok(if assignments.iter().any(waits) { Delay::Writer } else { Delay::None })
}

/// Waits until the process is ready, and fails if it exits. If it needs a process that is down, says so and returns:
/// a script may start that one next.
fn wait_until_ready(
    layout: &Layout,
    member: &Member,
    process: Option<Process>,
) -> anyhow::Result<()> {
    let saved = layout.require()?;
    let (control, begun) = (Client::new(saved.control()), Instant::now());
    let waited = wait_for(READY_WITHIN, &Terminal, || {
        let process = process.filter(|process| process.lives()).context("it has exited")?;
        if let Some(needed) = missing_dependency(layout, &saved, member) {
            let name = member.shown_name();
            say(&format!("{name} is not ready until {needed}; see `sixfold status`"));
            return Ok(None);
        }
        let is_ready = is_ready(&control, member, process.pid, begun);
        Ok((!is_ready).then(|| starting(&control, member)))
    });
    waited.map_err(|error| failure(layout, member, &error))
}

fn failure(layout: &Layout, member: &Member, error: &anyhow::Error) -> anyhow::Error {
    let (name, log) = (member.shown_name(), layout.log(&member.name));
    let tail = log_tail(&log, 15);
    anyhow!("{name} did not get ready: {error}; last lines of {}:\n{tail}", log.display())
}

/// A replica may know what it waits for.
fn starting(control: &Client, member: &Member) -> String {
    let name = member.shown_name();
    let replicas = (member.role == Role::Compute).then(|| control.replicas().ok()).flatten();
    let own = replicas.into_iter().flatten().find(|replica| replica.name == member.name);
    match own.and_then(|replica| replica.report.obstacle) {
        Some(obstacle) => format!("{name} is starting: {}; {}", obstacle.reason, obstacle.remedy),
        None => format!("{name} is starting"),
    }
}

/// What must happen before the member can get ready.
fn missing_dependency(layout: &Layout, saved: &Saved, member: &Member) -> Option<&'static str> {
    let running = |role| {
        let services = member::services(layout, saved).into_iter();
        services.filter(|other| other.role == role && other.is_running(layout)).count()
    };
    if running(Role::Control) == 0 {
        return Some("the control plane runs");
    }
    let lacks_quorum = member.role == Role::Compute && !quorum::can_write(running(Role::Node));
    lacks_quorum.then_some("four storage nodes run")
}

/// The control plane still has the last heartbeat of the member's previous process, so process ids are compared.
fn is_ready(control: &Client, member: &Member, pid: u32, begun: Instant) -> bool {
    let listens = || TcpStream::connect(&member.address).is_ok();
    match member.role {
        Role::Control => control.topology().err().is_none_or(|error| error.code().is_some()),
        Role::Api => listens(),
        // It listens only for clusters that are not stopped.
        Role::Router => {
            listens()
                || control.routes(HOST, None).is_ok_and(|routes| {
                    routes
                        .content
                        .iter()
                        .flatten()
                        .all(|route| route.address.to_string() != member.address)
                })
        }
        Role::Node => has_opened_store(control, pid).unwrap_or(false),
        Role::Compute => control.status_in_brief().is_ok_and(|status| {
            let mut beats = status.instances.iter().map(|instance| &instance.heartbeat);
            beats.any(|beat| beat.daemon_pid == pid && beat.state() == InstanceState::Ready)
                && listens()
                && !is_shown_as_starting(control, member)
        }),
        Role::Agent => {
            let waited = begun.elapsed();
            control.hosts().is_ok_and(|hosts| {
                let mut ages = hosts.iter().filter_map(|host| host.seen_ms_ago);
                ages.any(|age| Duration::from_millis(age) < waited)
            })
        }
    }
}

/// A cluster's status also needs the agent's report.
fn is_shown_as_starting(control: &Client, member: &Member) -> bool {
    let Some(own) = &member.instance else { return false };
    let instances =
        control.observe_cluster(&own.cluster).into_iter().flat_map(|status| status.instances);
    instances
        .filter(|instance| instance.name == own.name)
        .any(|instance| matches!(instance.state, DbState::Creating | DbState::Starting))
}

/// A node listens and registers before it opens its store.
fn has_opened_store(control: &Client, pid: u32) -> anyhow::Result<bool> {
    let Some(node) = control.topology()?.nodes.into_iter().find(|node| node.pid == pid) else {
        return Ok(false);
    };
    let is_open = |state| matches!(state, NodeState::Up | NodeState::Suspect | NodeState::Full);
    Ok(control.health()?.nodes.iter().any(|known| known.name == node.name && is_open(known.state)))
}
