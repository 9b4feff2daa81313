//! `dev start`, and waiting until a process that it or `replica add` has started does its work.

use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use admin::{Terminal, wait_for};
use anyhow::{Context as _, anyhow};
use registry::{Client, NodeState};
use system::say;

use crate::directory::layout::Layout;
use crate::directory::regions::target;
use crate::directory::saved::Saved;
use crate::members::member::{self, Member, Role, all, find, log_tail};
use crate::supervisor::request::{Request, ask};

/// Starts a process, or every process of a region, that is down. Returns a line that says so.
pub fn start(dir: &Path, name: &str, waits: bool) -> anyhow::Result<String> {
    match target(dir, name)? {
        (layout, Some(name)) => start_member(&layout, name, waits),
        (layout, None) => start_region(&layout, waits),
    }
}

fn start_member(layout: &Layout, name: &str, waits: bool) -> anyhow::Result<String> {
    find(&layout.require()?, name)?;
    let (name, pid) = ask(layout, &Request::Start(name.to_owned()))?;
    if waits {
        wait_until_ready(layout, &name)?;
    }
    Ok(format!("started {name} (process {})", pid.unwrap_or(0)))
}

/// A region's instances are not waited for: they may need other regions, or a new copy of the volume.
fn start_region(layout: &Layout, waits: bool) -> anyhow::Result<String> {
    let saved = layout.require()?;
    let down: Vec<_> = all(&saved).filter(|member| member.process(layout).is_none()).collect();
    let region = &saved.regions.name;
    anyhow::ensure!(!down.is_empty(), "region {region} is already running");
    for member in &down {
        ask(layout, &Request::Start(member.name.to_owned()))?;
    }
    for member in down.iter().filter(|member| waits && member.role != Role::Compute) {
        wait_until_ready(layout, member.name)?;
    }
    Ok(format!("started region {region} ({} processes)", down.len()))
}

const READY_WITHIN: Duration = Duration::from_secs(300);

/// Waits until the member is ready, and fails if it exits. If it needs a process that is down, says so and returns:
/// a script may start that one next.
pub(crate) fn wait_until_ready(layout: &Layout, name: &str) -> anyhow::Result<()> {
    let saved = layout.require()?;
    let (member, control) = (member::find(&saved, name)?, Client::new(saved.control()));
    let begun = Instant::now();
    let waited = wait_for(READY_WITHIN, &Terminal, || {
        let process = member.process(layout).context("it has exited")?;
        if let Some(needed) = missing_dependency(layout, &saved, member) {
            say(&format!("{name} is not ready until {needed}; see `sixfold status`"));
            return Ok(None);
        }
        let is_ready = is_ready(&control, &saved, member, process.pid, begun);
        Ok((!is_ready).then(|| starting(&control, member)))
    });
    waited.map_err(|error| {
        let log = layout.log(name);
        let tail = log_tail(&log, 15);
        anyhow!("{name} did not get ready: {error}; last lines of {}:\n{tail}", log.display())
    })
}

/// A replica may know what it waits for.
fn starting(control: &Client, member: Member) -> String {
    let name = member.name;
    let replicas = (member.role == Role::Compute).then(|| control.replicas().ok()).flatten();
    let own = replicas.into_iter().flatten().find(|replica| replica.name == name);
    match own.and_then(|replica| replica.report.obstacle) {
        Some(obstacle) => format!("{name} is starting: {}; {}", obstacle.reason, obstacle.remedy),
        None => format!("{name} is starting"),
    }
}

/// What must happen before the member can get ready.
fn missing_dependency(layout: &Layout, saved: &Saved, member: Member) -> Option<&'static str> {
    let running = |role| {
        let runs = |other: &Member| other.process(layout).is_some_and(|found| !found.is_stopped());
        member::all(saved).filter(|other| other.role == role).filter(runs).count()
    };
    if running(Role::Control) == 0 {
        return Some("the control plane runs");
    }
    let lacks_quorum = member.role == Role::Compute && !quorum::can_write(running(Role::Node));
    lacks_quorum.then_some("four storage nodes run")
}

/// The control plane still has the last heartbeat of the member's previous process, so process ids are compared.
fn is_ready(control: &Client, saved: &Saved, member: Member, pid: u32, begun: Instant) -> bool {
    let listens = || TcpStream::connect(member.address(saved)).is_ok();
    match member.role {
        Role::Control => control.topology().err().is_none_or(|error| error.code().is_some()),
        Role::Router | Role::Api => listens(),
        Role::Node => has_opened_store(control, pid).unwrap_or(false),
        Role::Compute => control.status_in_brief().is_ok_and(|status| {
            let mut beats = status.instances.iter().map(|instance| &instance.heartbeat);
            beats.any(|beat| beat.daemon_pid == pid && beat.state == "ready") && listens()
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

/// A node listens and registers before it opens its store.
fn has_opened_store(control: &Client, pid: u32) -> anyhow::Result<bool> {
    let Some(node) = control.topology()?.nodes.into_iter().find(|node| node.pid == pid) else {
        return Ok(false);
    };
    let is_open = |state| matches!(state, NodeState::Up | NodeState::Suspect | NodeState::Full);
    Ok(control.health()?.nodes.iter().any(|known| known.name == node.name && is_open(known.state)))
}
