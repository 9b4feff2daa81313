//! Waits until the services of new hosts answer and have registered.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use registry::Client;
use system::say;

use crate::client::remote::RemoteHost;
use crate::client::report::ServiceState;
use crate::host::config_file;
use crate::host::plan::{Host, Plan};

const READY_WITHIN: Duration = Duration::from_secs(180);
/// A service that has exited so often is not waited for.
const RESTARTS_MAX: u32 = 5;
const POLL_EVERY: Duration = Duration::from_millis(200);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// A service that keeps exiting, which no wait will cure.
#[derive(Debug)]
struct CrashLoop(String);

impl std::fmt::Display for CrashLoop {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for CrashLoop {}

/// Checks that each service of these hosts runs and answers; etcd only when it can have a quorum.
pub(crate) fn check_services(hosts: &[Host]) -> anyhow::Result<()> {
    let (mut waiting, is_alone) = (None, hosts.len() == 1);
    for host in hosts {
        let remote = RemoteHost::planned(host);
        for service in remote.report()?.services {
            let Some(problem) = service.problem() else { continue };
            let problem = format!("on {}, {problem}", host.name);
            match service.state {
                ServiceState::Failing if service.restarts >= RESTARTS_MAX => {
                    bail!(CrashLoop(problem))
                }
                ServiceState::Starting if is_alone && service.name == "etcd" => {}
                _ => waiting = waiting.or(Some(problem)),
            }
        }
    }
    waiting.map_or(Ok(()), |problem| bail!(problem))
}

/// What to do next, if the installation of this join file has no control plane because the other hosts have yet to join.
#[must_use]
pub fn missing_joins(join_file: &Path) -> Option<String> {
    // Two hosts would have been a quorum, so neither of the others has joined.
    let plan = Plan::read(join_file).ok().filter(|plan| !plan.has_run)?;
    let keys = config_file::read(&join_file.with_file_name("agent.toml")).ok()?;
    let own = keys.get("name").and_then(config_file::plain)?;
    let others = plan.hosts.iter().filter(|host| host.name.as_str() != own);
    Some(format!(
        "{} have not joined yet, so there is no control plane; copy {} to them, and run `sixfold join FILE` there. \
         If you have done that, run `sixfold doctor`",
        Vec::from_iter(others.map(|host| host.address.to_string())).join(" and "),
        join_file.display()
    ))
}

pub(crate) fn check_registered(control: &Client, hosts: &[Host]) -> anyhow::Result<()> {
    let (nodes, agents) = (admin::nodes::Survey::take(control)?, control.hosts()?);
    for host in hosts {
        // A host of release 0.2 has no host service, and always two nodes.
        let services = RemoteHost::planned(host).report().map(|report| report.services);
        let names = services.map_or(host.nodes().into(), |all| {
            Vec::from_iter(
                all.iter()
                    .filter_map(|service| Some(service.name.strip_prefix("node-")?.to_owned())),
            )
        });
        names.iter().try_for_each(|name| nodes.check_up(name))?;
        let mut heard = agents.iter().filter(|agent| agent.seen_ms_ago.is_some());
        let is_heard = heard.any(|agent| agent.host.name == host.name.as_str());
        ensure!(is_heard, "the agent of {} has not registered", host.name);
    }
    Ok(())
}

pub(crate) fn wait_until(logs: &str, check: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let (begun, mut reported) = (Instant::now(), Instant::now());
    while let Err(error) = check() {
        ensure!(
            begun.elapsed() < READY_WITHIN && !error.is::<CrashLoop>(),
            "the services are started, but {error:#}; see {logs}"
        );
        if reported.elapsed() > REPORT_EVERY {
            say(&format!("waiting: {error:#}"));
            reported = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
    }
    Ok(())
}
