//! `sixfold upgrade`: restarts every process whose program, libraries or settings have been replaced on disk.
//!
//! What is left to do is read from the hosts each time, so the command keeps no state and can always be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin::{Terminal, wait_for};
use anyhow::{Context as _, bail, ensure};
use registry::{
    Client, ClusterRecord, ClusterUpdate, DbState, Health, InstanceRecord, ObservedCluster,
};
use system::say;

use super::drain::is_heard;
use super::handover::{best_replica, instances, promote};
use super::lock::Lock;
use super::rolling::{check_nodes, restart_services};
use crate::client::policy::{self, PolicyStatus};
use crate::client::remote::{
    self, RemoteHost, as_answered, at_once, has_installed_names, is_administrator,
};
use crate::client::report::{HostReport, ROUTER, ServerReleases, ServiceReport, ServiceState};
use crate::client::rule_differences::{self, HOW_TO_SHARE_RULES};
use crate::client::secrets::RESTARTED;

/// Installing the package restarts the host service, which then takes a moment to listen.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);
/// `sixfold status` waits no longer for a host.
const GLANCE_WITHIN: Duration = Duration::from_secs(2);
const AVAILABLE_WITHIN: Duration = Duration::from_secs(300);
/// Of one cluster. One is enough, unless a failover undoes it.
const SWITCHOVERS_MAX: usize = 3;

/// What an upgrade has found.
#[derive(Debug)]
#[non_exhaustive]
pub struct Upgrade {
    /// The version of Sixfold that every host has installed.
    pub version: String,
    /// The number of hosts.
    pub host_count: usize,
    /// The services and instances that were outdated, by host.
    pub outdated: BTreeMap<String, Vec<String>>,
    /// How the hosts' authentication rules differ after the upgrade, and what to do about it.
    #[doc(hidden)]
    pub rules_warning: Option<String>,
}

impl Upgrade {
    /// What was outdated, with an indented line for each host.
    pub fn describe_outdated(&self) -> String {
        lines(&self.outdated)
    }
}

/// Restarts what is outdated; a dry run only finds it.
pub fn upgrade(control: &Client, dry_run: bool) -> anyhow::Result<Upgrade> {
    let hosts = RemoteHost::all(control)?;
    let before = reports(&hosts)?;
    check_no_downgrade(&before, control.health()?.version.as_deref())?;
    let version = common_version(&before)?;
    check_servers(&hosts)?;
    check_nothing_fails(&before)?;
    let due = pending_restarts(&hosts);
    let outdated = outdated(&before, &due);
    if !outdated.is_empty() {
        check_nodes(control, |_| true).context("an upgrade needs every storage node")?;
        announce_losses(control, &before)?;
    }
    if !(dry_run || outdated.is_empty() && due.is_empty()) {
        say("if this is interrupted, run `sixfold upgrade` again, on any host");
        restart_outdated(control, &hosts, &due)
            .context("the upgrade is incomplete; repeat it to continue")?;
    }
    if !dry_run {
        check_nothing_fails(&reports(&hosts)?)?;
    }
    let rules_warning = if dry_run { None } else { rules_warning(&hosts) };
    Ok(Upgrade { version, host_count: hosts.len(), outdated, rules_warning })
}

/// The hosts on which [`upgrade`] would restart something because its code has been replaced, as far as they answer at
/// once. There are none in a deployment that `sixfold init` has not set up, or for a process without an administrator's certificate.
#[doc(hidden)]
pub fn outdated_hosts(control: &Client, health: &Health) -> Result<Vec<String>, registry::Error> {
    if !is_administrator() {
        return Ok(Vec::new());
    }
    let agents = control.hosts()?;
    if !has_installed_names(health, &agents) {
        return Ok(Vec::new());
    }
    let up = agents.iter().filter(|agent| is_heard(agent));
    let hosts = up.filter_map(|agent| RemoteHost::registered(&agent.host));
    let reports = as_answered(hosts, GLANCE_WITHIN, |host| host.report()).flatten();
    Ok(outdated(&Vec::from_iter(reports), &PendingRestarts::new()).into_keys().collect())
}

/// By host, the services that run with older settings than their files have.
type PendingRestarts = BTreeMap<String, BTreeSet<String>>;

/// A host of release 0.4 does not list them.
fn pending_restarts(hosts: &[RemoteHost]) -> PendingRestarts {
    let ask = |host: &RemoteHost| {
        let due = host.get::<PolicyStatus>(policy::STATUS).ok()?.pending_restarts;
        (!due.is_empty()).then(|| (host.name.clone(), due))
    };
    at_once(hosts, ask).into_iter().flatten().collect()
}

/// A service that is stopped stays so.
fn needs_restart(host: &str, service: &ServiceReport, due: &PendingRestarts) -> bool {
    let has_old_settings = due.get(host).is_some_and(|names| names.contains(&service.name));
    service.is_outdated || has_old_settings && service.pid.is_some()
}

/// A host that does not follow the policy is left to `sixfold doctor`.
fn rules_warning(hosts: &[RemoteHost]) -> Option<String> {
    let statuses = policy::synchronize(hosts);
    let answered = hosts.iter().zip(&statuses);
    let answered = answered.filter_map(|(host, status)| Some((&*host.name, status.as_ref().ok()?)));
    Some(format!("{}; {HOW_TO_SHARE_RULES}", rule_differences::describe(answered)?))
}

fn reports(hosts: &[RemoteHost]) -> anyhow::Result<Vec<HostReport>> {
    let mut reports = Vec::new();
    wait_for(ANSWER_WITHIN, &Terminal, || {
        let answers: anyhow::Result<_> = remote::reports(hosts).into_iter().collect();
        Ok(answers.map(|all| reports = all).err().map(|error| format!("{error:#}")))
    })
    .context("an upgrade needs every host, with the new package installed")?;
    Ok(reports)
}

/// A service that cannot start with the new version is not outdated, so a repeated upgrade would pass over it.
fn check_nothing_fails(reports: &[HostReport]) -> anyhow::Result<()> {
    for report in reports {
        let mut failing =
            report.services.iter().filter(|service| service.state == ServiceState::Failing);
        if let Some(problem) = failing.find_map(ServiceReport::problem) {
            bail!("on {}, {problem}; correct that and repeat the upgrade", report.name);
        }
    }
    Ok(())
}

fn check_no_downgrade(reports: &[HostReport], control_version: Option<&str>) -> anyhow::Result<()> {
    let mut running = None;
    let mut older = Vec::new();
    for report in reports {
        if let Some(newer) = report.newer_running_version(control_version) {
            running = Some(newer);
            older.push(format!("{} has {}", report.name, report.installed_version));
        }
    }
    let Some(running) = running else { return Ok(()) };
    bail!(
        "the installed Sixfold is older than {running}, which already runs ({}), and Sixfold cannot be downgraded; \
         install {running} there and repeat the upgrade. To go back to an older release, restore a backup in a new \
         installation of it",
        older.join(", ")
    )
}

/// Says what each cluster whose writer is outdated may lose, before anything restarts.
fn announce_losses(control: &Client, reports: &[HostReport]) -> anyhow::Result<()> {
    for status in control.observe_clusters()? {
        let has_outdated_writer = instances(&status)
            .any(|(record, observed)| observed.is_writer && is_outdated(record, reports));
        let ClusterRecord { name, engine, instances: all, .. } = &status.cluster;
        if has_outdated_writer && let Some(loss) = admin::engines::of(engine).switchover_note() {
            // A replica that is down now may be back when the writer's turn comes.
            say(&describe_loss(name, all.len() > 1, loss));
        }
    }
    Ok(())
}

/// A writer without a replica is restarted in its own directory, which it reuses after a clean shutdown.
fn describe_loss(cluster: &str, has_replica: bool, loss: &str) -> String {
    if has_replica {
        format!("warning: the upgrade switches cluster {cluster} over to a replica, so {loss}")
    } else {
        format!(
            "note: the upgrade restarts the writer of cluster {cluster}; only if that does not shut down cleanly, {loss}"
        )
    }
}

fn is_outdated(instance: &InstanceRecord, reports: &[HostReport]) -> bool {
    let report = reports.iter().find(|report| report.name == instance.listener.host);
    report.is_some_and(|report| report.outdated_instances.contains(&instance.process))
}

/// The outdated services and instances of each host that has some.
fn outdated(reports: &[HostReport], due: &PendingRestarts) -> BTreeMap<String, Vec<String>> {
    let of_host = |report: &HostReport| {
        let services =
            report.services.iter().filter(|service| needs_restart(&report.name, service, due));
        let instances = report.outdated_instances.iter().map(|name| format!("instance {name}"));
        let all: Vec<_> = services.map(|service| service.name.clone()).chain(instances).collect();
        (!all.is_empty()).then(|| (report.name.clone(), all))
    };
    reports.iter().filter_map(of_host).collect()
}

fn lines(by_host: &BTreeMap<String, Vec<String>>) -> String {
    let line = |(host, names): (&String, &Vec<String>)| format!("  {host}: {}", names.join(", "));
    by_host.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// The release that all these hosts have installed.
fn require_same<'a>(what: &str, installed: &[(&str, &'a str)]) -> anyhow::Result<&'a str> {
    let (_, first) = installed.first().context("no host is registered")?;
    let each: Vec<_> = installed.iter().map(|(host, own)| format!("{host} has {own}")).collect();
    ensure!(
        installed.iter().all(|(_, own)| own == first),
        "the hosts have different versions of {what} ({}); install the same on all of them first",
        each.join(", ")
    );
    Ok(first)
}

fn common_version(reports: &[HostReport]) -> anyhow::Result<String> {
    let installed: Vec<_> =
        reports.iter().map(|report| (&*report.name, &*report.installed_version)).collect();
    require_same("Sixfold", &installed).map(str::to_owned)
}

/// A replica must not be of an older minor release than its writer, and any instance may become the writer.
fn check_servers(hosts: &[RemoteHost]) -> anyhow::Result<()> {
    let releases = hosts.iter().map(|host| host.get::<ServerReleases>("/host/servers"));
    let releases = releases.collect::<anyhow::Result<Vec<_>>>()?;
    for server in releases.iter().flat_map(BTreeMap::keys).collect::<BTreeSet<_>>() {
        let installed = hosts.iter().zip(&releases);
        let installed =
            installed.filter_map(|(host, own)| Some((&*host.name, &**own.get(server)?)));
        require_same(server, &installed.collect::<Vec<_>>())?;
    }
    Ok(())
}

fn restart_outdated(
    control: &Client,
    hosts: &[RemoteHost],
    due: &PendingRestarts,
) -> anyhow::Result<()> {
    let lock = Lock::take(control)?;
    let restart = |is_chosen: fn(&str) -> bool| {
        restart_services(control, hosts, |host, service| {
            is_chosen(&service.name) && needs_restart(&host.name, service, due)
        })
    };
    // The host services come first and by themselves, since those of release 0.4 do not notice replaced libraries.
    restart(|name| name == "host")?;
    restart(|name| name != "host" && name != ROUTER)?;
    for status in control.observe_clusters()? {
        let mut steps = Steps::default();
        while upgrade_next_instance(control, hosts, &lock, &status.cluster.name, &mut steps)? {}
    }
    restart(|name| name == ROUTER)?;
    for host in hosts.iter().filter(|host| due.contains_key(&host.name)) {
        host.post::<()>(RESTARTED, &())?;
    }
    let left = outdated(&reports(hosts)?, &PendingRestarts::new());
    ensure!(
        left.is_empty(),
        "these still run a program or library that has been replaced; see whether packages are still being installed:\n{}",
        lines(&left)
    );
    Ok(())
}

/// What has been done to one cluster. It bounds the work when a restart leaves an instance outdated.
#[derive(Default)]
struct Steps {
    restarted: BTreeSet<String>,
    switchovers: usize,
}

impl Steps {
    /// Of the outdated instances, given with whether each is the writer, the next one to deal with.
    fn next<'a>(&self, outdated: impl Iterator<Item = (&'a str, bool)>) -> Option<(&'a str, bool)> {
        let is_left = |(name, is_writer): &(&str, bool)| {
            !self.restarted.contains(*name) && (!is_writer || self.switchovers < SWITCHOVERS_MAX)
        };
        outdated.filter(is_left).min_by_key(|(_, is_writer)| *is_writer)
    }
}

/// Takes one step for a cluster: replicas first, then a switchover. Returns whether there was one to take.
fn upgrade_next_instance(
    control: &Client,
    hosts: &[RemoteHost],
    lock: &Lock,
    cluster: &str,
    steps: &mut Steps,
) -> anyhow::Result<bool> {
    let Some(status) = settled(control, cluster)? else { return Ok(false) };
    let reports = reports(hosts)?;
    let outdated = instances(&status).filter(|(record, _)| is_outdated(record, &reports));
    let outdated = outdated.map(|(record, observed)| (record.name.as_str(), observed.is_writer));
    let Some((name, is_writer)) = steps.next(outdated) else { return Ok(false) };
    let record = status.cluster.instance(name).context("the instance is gone")?;
    lock.confirm()?;
    if let Some(replica) = best_replica(&status, |_| is_writer) {
        steps.switchovers += 1;
        return promote(control, &status, replica).map(|()| true);
    }
    say(&format!("{cluster}: restarting {} on {}", record.name, record.listener.host));
    steps.restarted.insert(record.name.clone());
    control.update_cluster(cluster, vec![ClusterUpdate::Reboot(record.name.clone())])?;
    Ok(true)
}

/// Waits until none of the cluster's instances is starting or stopping. `None` if the cluster has been deleted.
fn settled(control: &Client, cluster: &str) -> anyhow::Result<Option<ObservedCluster>> {
    let mut found = None;
    wait_for(AVAILABLE_WITHIN, &Terminal, || {
        found =
            control.observe_clusters()?.into_iter().find(|status| status.cluster.name == cluster);
        for (record, observed) in found.iter().flat_map(instances) {
            match observed.state {
                DbState::Available | DbState::Stopped | DbState::Paused => {}
                // One that had failed before the upgrade starts with the new version whenever it does.
                DbState::Failed if record.transition != Some(DbState::Rebooting) => {}
                DbState::Failed => bail!(
                    "instance {} does not start: {}",
                    record.name,
                    observed.problem.as_deref().unwrap_or_default()
                ),
                state => {
                    return Ok(Some(format!("instance {} is {}", record.name, state.as_str())));
                }
            }
        }
        Ok(None)
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_in_a_crash_loop_fails_the_upgrade() {
        let check = |state| {
            let service = ServiceReport { name: "api".into(), state, ..ServiceReport::default() };
            check_nothing_fails(&[HostReport { services: vec![service], ..HostReport::default() }])
        };
        assert!(check(ServiceState::Running).is_ok() && check(ServiceState::Stopped).is_ok());
        assert!(check(ServiceState::Failing).is_err());
    }

    #[test]
    fn an_instance_that_stays_outdated_is_restarted_only_once() {
        let outdated = || [("writer", true), ("replica", false)].into_iter();
        let mut steps = Steps::default();
        assert_eq!(steps.next(outdated()), Some(("replica", false)));
        steps.restarted.insert("replica".to_owned());
        assert_eq!(steps.next(outdated()), Some(("writer", true)));
        steps.switchovers = SWITCHOVERS_MAX;
        assert_eq!(steps.next(outdated()), None);
    }

    #[test]
    fn older_settings_restart_only_a_service_that_runs() {
        let due = [("host1".to_owned(), ["dns".to_owned()].into())].into();
        let dns = |pid| ServiceReport { name: "dns".into(), pid, ..ServiceReport::default() };
        assert!(needs_restart("host1", &dns(Some(7)), &due));
        assert!(!needs_restart("host1", &dns(None), &due));
        assert!(!needs_restart("host2", &dns(Some(7)), &due));
    }

    #[test]
    fn nothing_is_restarted_into_an_older_sixfold() {
        let check = |host_service: &str, installed: &str, control| {
            let report = HostReport {
                name: "host3".to_owned(),
                version: host_service.to_owned(),
                installed_version: installed.to_owned(),
                ..HostReport::default()
            };
            check_no_downgrade(&[report], control).map_err(|error| error.to_string())
        };
        for control in [None, Some("0.9.0"), Some("0.10.0")] {
            assert_eq!(check("0.10.0", "0.10.0", control), Ok(()));
        }
        // The older package has restarted the host service, or has not.
        for (host_service, control) in [("0.9.0", Some("0.10.0")), ("0.10.0", None)] {
            let said = check(host_service, "0.9.0", control).expect_err("it is older");
            assert!(said.contains("host3 has 0.9.0") && said.contains("install 0.10.0"), "{said}");
        }
    }

    #[test]
    fn hosts_with_different_versions_are_named() {
        let same = [("host1", "15.14"), ("host2", "15.14")];
        assert_eq!(require_same("postgresql 15", &same).expect("the same"), "15.14");
        let error = require_same("Sixfold", &[("host1", "0.4.0"), ("host2", "0.3.0")]);
        assert!(error.expect_err("they differ").to_string().contains("host2 has 0.3.0"));
    }
}
