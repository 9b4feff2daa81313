//! The agent as a member: its command line, and the processes that it starts.
//!
//! Its addresses are 127.H.L.x, where H and L are the bytes of the cluster's two ports, so that development clusters
//! on one machine do not collide.

use std::path::PathBuf;

use agent::{Files, Instance};
use installation::runner::{ROUTER_NAME, is_service};
use rustix::process::Signal;
use system::processes::{INSTANCE_PROGRAMS, Process, working_in};

use super::member::{Member, Role};
use crate::directory::layout::Layout;
use crate::directory::names::AGENT;
use crate::directory::saved::Saved;

/// A daemon refuses the option twice, so it is given either for `dev up` or for the cluster's record.
pub(crate) const FORWARD_WRITES: &str = "--write-forwarding=on";

/// The agent's command line, without what every member gets.
pub(crate) fn arguments(saved: &Saved) -> Vec<String> {
    let block = |port: u16| format!("127.{}.{}.0/24", port >> 8, port & 0xff);
    let addresses = [saved.port, saved.port.saturating_add(1)].map(block).join(",");
    let fixed = ["agent", "--dev", "--name=local", "--az=a,b,c", "--control", saved.control()];
    let mut arguments: Vec<String> = fixed.map(str::to_owned).into();
    arguments.push(format!("--addresses={addresses}"));
    arguments.extend(saved.cache_size.map(|bytes| format!("--cache-size={bytes}")));
    arguments
}

/// What a member's command line gets beyond its own: the agent the CA, and an instance what was set through the API.
pub(crate) fn more_arguments(
    member: Member,
    layout: &Layout,
    saved: &Saved,
) -> Vec<std::ffi::OsString> {
    if member.role == Role::Agent && saved.tls {
        return vec!["--ca".into(), layout.tls().into()];
    }
    let Some(started) = Files::new(&layout.dir.join(AGENT)).started(member.name) else {
        return Vec::new();
    };
    let Instance { record, parameters, forwards_writes, .. } = started.instance;
    let forwards = (forwards_writes && !saved.write_forwarding).then(|| FORWARD_WRITES.to_owned());
    let set = parameters.iter().map(|(name, value)| format!("--set={name}={value}"));
    set.chain([format!("--tier={}", record.tier)]).chain(forwards).map(Into::into).collect()
}

/// Every process that the agent has started, and their children.
pub(crate) fn children(layout: &Layout, saved: &Saved) -> Vec<Process> {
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
pub(crate) fn terminate_children(layout: &Layout, saved: &Saved) -> Vec<Process> {
    let services = children(layout, saved).into_iter().filter(|process| is_service(*process));
    services.filter(|process| process.signal(Signal::TERM).is_ok()).collect()
}
