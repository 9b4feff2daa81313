//! `sixfold init`: sets up the first host of an installation. `sixfold join` does the same on the others.
//!
//! The first three hosts are named at the start, so every host's configuration is complete when it is written, and
//! etcd needs no change of members. Reading order: [`plan`] (the join file), [`files`], [`rejoin`], [`systemd`].

pub(crate) mod args;
pub(crate) mod cas;
pub(crate) mod domain;
mod files;
pub(crate) mod plan;
mod rejoin;
pub(crate) mod secrets;
pub(crate) mod systemd;

use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use args::{InitArgs, SetupArgs};
use plan::{CONTROL_PORT, ETCD_PEER_PORT, Host, Plan};
use registry::{Client, Duty, HostMark};

use super::host::remote::RemoteHost;
use super::host::report::ServiceState;
use super::services::paths::{Paths, service_user};
use crate::cli::security::act_as_given;
use crate::output::{print_result, say};
use system::privileges::is_root;

const CONNECT_WITHIN: Duration = Duration::from_secs(2);
const READY_WITHIN: Duration = Duration::from_secs(180);
/// A service that has exited so often is not waited for.
const RESTARTS_MAX: u32 = 5;
const POLL_EVERY: Duration = Duration::from_millis(200);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Sets up the first host.
pub(crate) fn run(args: &InitArgs) -> anyhow::Result<()> {
    ensure!(args.zones.len() == 3, "--zones needs three zones, one for each of --hosts");
    let mut hosts = Vec::new();
    for (number, (address, zone)) in (1..).zip(args.hosts.iter().zip(args.zones.iter().cycle())) {
        hosts.push(Host { name: format!("host{number}").parse()?, zone: *zone, address: *address });
    }
    plan::check_hosts(&hosts)?;
    let own = plan::own(&hosts, args.setup.address)?;
    let paths = check(&args.setup, &own, true)?;
    let secrets = args.secrets.resolve(&secrets::files(&args.setup, &paths))?;
    let server_ca = domain::choose(&paths, args.domain.as_ref())?;
    let plan = match paths.join_file().exists() {
        true => Plan { hosts, ..Plan::read(&paths.join_file())? },
        false => {
            let (ca, etcd_ca) =
                (files::create_ca(&paths.tls)?, files::create_ca(&paths.etcd_tls())?);
            Plan { format: plan::FORMAT, hosts, ca, etcd_ca, secrets, server_ca, has_run: false }
        }
    };
    set_up(&args.setup, &paths, &plan, &own)
}

/// Refuses a host that cannot be set up, before anything is changed.
pub(crate) fn check(args: &SetupArgs, host: &Host, runs_etcd: bool) -> anyhow::Result<Paths> {
    let paths = Paths::new(&args.root.root)?;
    ensure!(
        is_root() || !paths.is_system,
        "setting up a host needs root; use sudo, or choose a --root"
    );
    ensure!(host.is_local(), "this host does not have the address {}", host.address);
    ensure!(
        paths.join_file().exists() || paths.services()?.is_empty(),
        "{} holds a configuration that was written by hand; keep using that, or move it away",
        paths.etc.display()
    );
    let has_etcd = || std::process::Command::new("etcd").arg("--version").output().is_ok();
    ensure!(
        !runs_etcd || has_etcd(),
        "etcd was not found; install it (`apt-get install etcd-server`)"
    );
    Ok(paths)
}

/// Writes this host's files, starts its services, and says what is next.
pub(crate) fn set_up(
    args: &SetupArgs,
    paths: &Paths,
    plan: &Plan,
    host: &Host,
) -> anyhow::Result<()> {
    let has_systemd = paths.is_system && !args.no_systemd && systemd::is_running();
    // A repetition may install a new version, beside hosts of an older one that have no host service.
    let is_repeated = paths.config("agent").exists();
    let plan = &domain::keep(paths, plan)?;
    if plan.server_ca.is_some() && plan.hosts.contains(host) {
        domain::check_port(paths, host)?;
    }
    files::accept(paths, plan)?;
    if has_systemd {
        systemd::create_user()?;
    }
    files::Writer { paths, plan, host, user: service_user() }.write(&args.more_addresses)?;
    let secrets = secrets::install(&secrets::files(args, paths), plan, host)?;
    say(&format!("{} in zone {}: configuration in {}", host.name, host.zone, paths.etc.display()));
    if args.no_start {
        secrets::remind(&secrets, None);
        return Ok(());
    }
    rejoin::replace_lost_member(paths, plan, host)?;
    if has_systemd { systemd::start(paths) } else { super::services::start_in_background(paths) }?;
    // A further host need not wait for one of the first that is down.
    let hosts =
        if plan.hosts.contains(host) { &plan.hosts[..] } else { std::slice::from_ref(host) };
    let is_absent = |other: &Host| {
        plan.hosts.contains(other)
            && TcpStream::connect_timeout(&other.at(ETCD_PEER_PORT), CONNECT_WITHIN).is_err()
    };
    let logs = match has_systemd {
        true => "`journalctl -u 'sixfold-*'`".to_owned(),
        false => paths.logs.display().to_string(),
    };
    let config = paths.config("agent");
    act_as_given(None, Some(&config))?;
    wait_until(&logs, || {
        check_services(std::slice::from_ref(host))?;
        ensure!(!is_absent(host), "etcd is not listening");
        Ok(())
    })?;
    let absent: Vec<_> =
        hosts.iter().filter(|it| is_absent(it)).map(|it| it.address.to_string()).collect();
    if !absent.is_empty() {
        secrets::remind(&secrets, None);
        return print_result(&format!(
            "Next, copy {} to {} and run `sixfold join FILE` there.\nKeep that file secret: it can create any identity.",
            paths.join_file().display(),
            absent.join(" and ")
        ));
    }
    let addresses: Vec<_> = plan.hosts.iter().map(|it| it.at(CONTROL_PORT).to_string()).collect();
    let control = Client::new(&addresses.join(","));
    wait_until(&logs, || readmit(&control, host))?;
    let checked = if is_repeated { std::slice::from_ref(host) } else { hosts };
    wait_until(&logs, || check_services(checked).and_then(|()| check_registered(&control, hosts)))?;
    secrets::remind(&secrets, Some(&control));
    if let Some(ca) = plan.server_ca.as_ref().filter(|_| plan.hosts.contains(host)) {
        wait_until(&logs, || domain::check_served(&control, paths, &ca.domain, hosts))?;
        say(&domain::advice(&ca.domain, hosts));
    }
    domain::check_published(&control, paths)?;
    if !control.clusters()?.is_empty() {
        return print_result("ready; `sixfold node wait` returns when every copy has caught up");
    }
    let option =
        if paths.is_system { String::new() } else { format!(" --config {}", config.display()) };
    print_result(&format!(
        "ready; create a database with\n  sixfold cluster create main --instances 3{option}"
    ))
}

/// Takes back a `sixfold host remove` of this name.
fn readmit(control: &Client, host: &Host) -> anyhow::Result<()> {
    let name = host.name.as_str();
    if !control.host_marks()?.contains(&(name.to_owned(), HostMark::Removed)) {
        return Ok(());
    }
    for node in control.topology()?.nodes {
        if host.nodes().contains(&node.name.to_string()) {
            control.set_duty(node.name, Duty::Serving)?;
        }
    }
    control.mark_host(name, HostMark::Drained, false)?;
    Ok(control.mark_host(name, HostMark::Removed, false)?)
}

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
fn check_services(hosts: &[Host]) -> anyhow::Result<()> {
    let (mut waiting, is_alone) = (None, hosts.len() == 1);
    for host in hosts {
        let remote = RemoteHost::new(host.name.as_str(), host.zone.as_str(), host.address);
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

fn check_registered(control: &Client, hosts: &[Host]) -> anyhow::Result<()> {
    let (nodes, agents) = (admin::nodes::Survey::take(control)?, control.hosts()?);
    for host in hosts {
        host.nodes().iter().try_for_each(|name| nodes.check_up(name))?;
        let mut heard = agents.iter().filter(|agent| agent.seen_ms_ago.is_some());
        let is_heard = heard.any(|agent| agent.host.name == host.name.as_str());
        ensure!(is_heard, "the agent of {} has not registered", host.name);
    }
    Ok(())
}

fn wait_until(logs: &str, check: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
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
