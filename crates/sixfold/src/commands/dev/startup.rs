//! Waiting until a process that `dev start` or `replica add` has started does its work.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use registry::{Client, NodeState};
use types::WRITE_QUORUM;

use super::layout::{Layout, Saved};
use super::member::{self, Member, Role, log_tail};
use crate::output::progress::wait_for;
use crate::output::say;

const READY_WITHIN: Duration = Duration::from_secs(300);

/// Waits until the member is ready, and fails if it exits. If it needs a process that is down, says so and returns:
/// a script may start that one next.
pub(crate) fn wait_until_ready(layout: &Layout, name: &str) -> anyhow::Result<()> {
    let saved = layout.require()?;
    let (member, control) = (member::find(&saved, name)?, Client::new(saved.control()));
    let begun = Instant::now();
    let waited = wait_for(READY_WITHIN, || {
        let process = member.process(layout).context("it has exited")?;
        if let Some(needed) = missing_dependency(layout, &saved, member) {
            say(&format!("{name} is not ready until {needed}; see `sixfold status`"));
            return Ok(None);
        }
        let is_ready = is_ready(&control, &saved, member, process.pid, begun);
        Ok((!is_ready).then(|| format!("{name} is starting")))
    });
    waited.map_err(|error| {
        let log = layout.log(name);
        let tail = log_tail(&log, 15);
        anyhow!("{name} did not get ready: {error}; last lines of {}:\n{tail}", log.display())
    })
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
    let lacks_quorum = member.role == Role::Compute && running(Role::Node) < WRITE_QUORUM;
    lacks_quorum.then_some("four storage nodes run")
}

/// The control plane still has the last heartbeat of the member's previous process, so process ids are compared.
fn is_ready(control: &Client, saved: &Saved, member: Member, pid: u32, begun: Instant) -> bool {
    let listens = || TcpStream::connect(member.address(saved)).is_ok();
    match member.role {
        Role::Control => control.topology().err().is_none_or(|error| error.code().is_some()),
        Role::Router | Role::Api => listens(),
        Role::Node => has_opened_store(control, pid).unwrap_or(false),
        Role::Compute => control.status().is_ok_and(|status| {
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
