//! Checks of the control plane and of the hosts: services, clocks, certificates and versions.

mod client_ca;
mod servers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use input::{duration, plural};
use registry::HostMark;

use super::down_hosts::{is_down, referral};
use super::shared::{AGENT_SILENT_MS, may_be_control_host, skip_unreached_hosts, start_remedy};
use crate::client::checkup::Expiry;
use crate::client::report::{ServiceReport, ServiceState};
use crate::doctor::facts::{Facts, HostAnswers, Setup};
use crate::doctor::finding::{Findings, Level};

/// Restore points and events are dated by different hosts.
const SKEW_WARNING_MS: u64 = 1_000;
/// A third of the skew at which the RDS API refuses a signature.
const SKEW_FAILURE_MS: u64 = 300_000;
const DAY: u64 = 24 * 60 * 60;
/// A certificate of the usual year should have been renewed three months earlier.
const EXPIRY_WARNING: u64 = 30 * DAY;
/// A certificate is valid from so long before it was issued.
const BACKDATED: u64 = DAY;
const EXPIRY_FAILURE: u64 = DAY;
const RENEWAL_FAILS: &str = "renewal is automatic, so correct what `journalctl -u sixfold-host` reports on that host; `sixfold cert renew` renews at once";
const UPGRADE: &str = "install the newest of these versions everywhere, then run `sixfold upgrade`";

pub(crate) fn control(facts: &Facts, findings: &mut Findings) {
    if let Err(error) = &facts.control {
        let remedy = match facts.setup {
            _ if facts.awaits_joins => "run `sixfold join` on the other two hosts",
            _ if facts.has_store_trouble => {
                "bring back more than half of etcd's members; if the control store has lost records, rebuild it with \
                 `sixfold control recover`, whose --help has the steps"
            }
            Setup::Development => {
                "run `sixfold dev up`, or `sixfold dev start control` if that is running"
            }
            _ => {
                "bring back the hosts of the control plane and etcd; more than half of etcd's members must run"
            }
        };
        findings.problem(Level::Failure, error.replace("; run `sixfold doctor`", ""), remedy);
    }
    for (address, _) in facts.control_ports.iter().filter(|(_, accepts)| !**accepts) {
        let message = format!("the control process at {address} does not accept connections");
        let remedy = referral(facts, |host| host.has(address));
        let remedy = remedy.unwrap_or_else(|| start_remedy(facts, "control"));
        findings.problem(Level::Warning, message, remedy);
    }
    if let Ok(control) = &facts.control {
        findings.otherwise(format!("the leader is at {}", control.leader));
    }
}

pub(crate) fn services(facts: &Facts, findings: &mut Findings) {
    for name in &facts.stopped_processes {
        findings.problem(
            Level::Warning,
            format!("{name} is not running"),
            start_remedy(facts, name),
        );
    }
    let control = facts.control.as_ref().ok();
    for (host, mark) in control.iter().flat_map(|control| &control.marks) {
        let is_removed = control
            .is_some_and(|control| control.marks.contains(&(host.clone(), HostMark::Removed)));
        let policy = control.and_then(|control| control.policy.as_ref());
        if *mark == HostMark::Removed
            && policy.is_some_and(|policy| policy.hosts().any(|(name, _)| name == host))
        {
            let message = format!("the certificates of the removed host {host} are still valid");
            findings.problem(
                Level::Warning,
                message,
                format!("run `sixfold host remove {host} --yes` again"),
            );
        }
        if *mark == HostMark::Drained && !is_removed {
            let remedy = format!("when its maintenance is over, run `sixfold host undrain {host}`");
            findings.problem(Level::Warning, format!("{host} is drained"), remedy);
        }
    }
    for agent in control
        .iter()
        .flat_map(|control| &control.agents)
        .filter(|_| facts.setup != Setup::Development)
    {
        let name = &agent.host.name;
        let is_removed = control
            .is_some_and(|control| control.marks.contains(&(name.clone(), HostMark::Removed)));
        let is_named = facts.hosts.iter().any(|host| host.name == *name && is_down(facts, host));
        if !is_removed && !is_named && agent.seen_ms_ago.is_none_or(|ms| ms >= AGENT_SILENT_MS) {
            let message = format!("the agent of {name} sends no heartbeats");
            findings.problem(Level::Warning, message, start_remedy(facts, "agent"));
        }
    }
    for host in facts.hosts.iter().filter(|host| !is_down(facts, host)) {
        match &host.answers {
            Ok(answers) => {
                for service in &answers.report.services {
                    check_service(facts, findings, &host.name, service);
                }
                check_restarts(findings, &host.name, answers);
            }
            Err(error) => {
                let successor =
                    if may_be_control_host(facts, &host.name) { " --successor OTHER" } else { "" };
                let if_gone = format!("run `sixfold host remove {}{successor}`", host.name);
                let remedy = format!(
                    "bring it back, and if it runs an older version, upgrade it; if it is gone for good, {if_gone}"
                );
                findings.problem(Level::Warning, error, remedy);
            }
        }
    }
    for (host, _) in facts.answers().filter(|(_, answers)| answers.checkup.lacks_mtu_probing) {
        findings.problem(
            Level::Warning,
            format!("{host}: net.ipv4.tcp_mtu_probing is 0, so etcd there can block a failover if large packets are lost"),
            "run `sysctl net.ipv4.tcp_mtu_probing=1` there, and remove any setting in /etc/sysctl.d that overrides the package's",
        );
    }
    if facts.hosts.iter().any(|host| is_down(facts, host)) {
        if facts.answers().next().is_some() {
            findings.otherwise("the other hosts' services are running");
        }
    } else if facts.setup == Setup::Development || !facts.hosts.is_empty() {
        findings.otherwise("all services are running");
    } else {
        skip_unreached_hosts(facts, findings, "the hosts' services");
    }
}

fn check_restarts(findings: &mut Findings, host: &str, answers: &HostAnswers) {
    let due = answers.policy.iter().flat_map(|status| &status.pending_restarts);
    let due = due.map(String::as_str).collect::<Vec<_>>().join(", ");
    if !due.is_empty() {
        findings.problem(
            Level::Warning,
            format!("{host}: older settings than its files have are in force in {due}"),
            "if a command was interrupted, run it again; otherwise `sixfold upgrade` restarts them, one host at a time",
        );
    }
}

fn check_service(facts: &Facts, findings: &mut Findings, host: &str, service: &ServiceReport) {
    let Some(problem) = service.problem() else { return };
    let (level, remedy) = match service.state {
        ServiceState::Failing => (
            Level::Failure,
            format!("correct the cause; `journalctl -u 'sixfold-*'` on {host} has its log"),
        ),
        ServiceState::Starting if service.name == "etcd" && facts.control.is_ok() => (
            Level::Failure,
            format!("the other members work, so check the disk of {host} and its connections to them on port 2380"),
        ),
        ServiceState::Starting if service.name == "etcd" => (
            Level::Failure,
            "start etcd where it is stopped, and check that the hosts reach each other on port 2380; if all members \
             run, one host may lose large packets: run `sysctl net.ipv4.tcp_mtu_probing=1` on each"
                .to_owned(),
        ),
        _ => (Level::Warning, start_remedy(facts, &service.name)),
    };
    findings.problem(level, format!("{host}: {problem}"), remedy);
}

pub(crate) fn clocks(facts: &Facts, findings: &mut Findings) {
    if facts.setup == Setup::Development {
        return findings.otherwise("all processes share this machine's clock");
    }
    skip_unreached_hosts(facts, findings, "clocks");
    let fastest = facts.answers().map(|(host, answers)| (answers.ahead_ms.0, host)).max();
    let slowest = facts.answers().map(|(host, answers)| (answers.ahead_ms.1, host)).min();
    let Some(((at_least, fast), (at_most, slow))) = fastest.zip(slowest) else { return };
    // Only what a slow answer cannot explain.
    let skew_ms = u64::try_from(at_least.saturating_sub(at_most)).unwrap_or(0);
    if skew_ms >= SKEW_WARNING_MS {
        let level = if skew_ms >= SKEW_FAILURE_MS { Level::Failure } else { Level::Warning };
        let skew = duration::format(Duration::from_secs(skew_ms / 1000));
        let remedy = "run an NTP client, such as chrony or systemd-timesyncd, on every host";
        findings.problem(
            level,
            format!("the clock of {fast} is {skew} ahead of that of {slow}"),
            remedy,
        );
    }
    if facts.answers().count() > 1 {
        findings.otherwise("no two clocks were found to differ by a second");
    } else if findings.all.is_empty() {
        findings.skip("there is only one host to ask");
    }
}

pub(crate) fn certificates(facts: &Facts, findings: &mut Findings) {
    skip_unreached_hosts(facts, findings, "the hosts' certificates");
    for (host, answers) in facts.answers() {
        for problem in &answers.renewal.problems {
            let message = format!("{host} cannot renew a certificate: {problem}");
            findings.problem(Level::Warning, message, RENEWAL_FAILS);
        }
        if answers.renewal.rotation.as_ref().is_some_and(|rotation| rotation.step.is_under_way()) {
            let message = format!("{host} has not finished a rotation of the CAs");
            findings.problem(Level::Warning, message, "run `sixfold cert rotate-ca` again");
        }
    }
    for (host, checkup) in facts.checkups() {
        for error in &checkup.certificate_errors {
            let remedy = "restore the file, or issue the identity again with `sixfold cert issue`";
            findings.problem(Level::Failure, format!("{host}: {error}"), remedy);
        }
        for is_ca in [true, false] {
            let of_kind = checkup.certificates.iter().filter(|expiry| expiry.is_ca == is_ca);
            check_expiry(facts, findings, host, of_kind);
        }
    }
    client_ca::check(facts, findings);
    let all = facts.checkups().flat_map(|(_, checkup)| &checkup.certificates);
    match all.map(|expiry| expiry.not_after.saturating_sub(facts.now)).min() {
        Some(left) => {
            findings.otherwise(format!("the first expires in {}", plural(left / DAY, "day")))
        }
        None if findings.all.is_empty() => findings.skip("TLS is off"),
        None => {}
    }
}

/// One finding for a host's certificates, since they are issued together.
fn check_expiry<'a>(
    facts: &Facts,
    findings: &mut Findings,
    host: &str,
    all: impl Iterator<Item = &'a Expiry>,
) {
    let now = facts.now;
    // One that is short-lived is renewed with a third of its life left.
    let is_ending = |expiry: &&Expiry| {
        let life = expiry.not_after.saturating_sub(expiry.not_before + BACKDATED);
        expiry.not_after < now + EXPIRY_WARNING.min(life / 4)
    };
    let ending: Vec<_> = all.filter(is_ending).collect();
    let Some(first) = ending.iter().min_by_key(|expiry| expiry.not_after) else { return };
    let (level, when) = match first.not_after.checked_sub(now) {
        None => (Level::Failure, "has expired".to_owned()),
        Some(left) if left < EXPIRY_FAILURE => (Level::Failure, "expires within a day".to_owned()),
        Some(left) => (Level::Warning, format!("expires in {}", plural(left / DAY, "day"))),
    };
    let more = match ending.len() - 1 {
        0 => String::new(),
        count => format!(", and {count} more within {} days", EXPIRY_WARNING / DAY),
    };
    let remedy = if facts.setup == Setup::Kubernetes {
        "renewal is automatic, so correct what the operator or cert-manager logs"
    } else if first.is_ca {
        "replace the CA with `sixfold cert rotate-ca`"
    } else if facts.setup == Setup::Installed {
        RENEWAL_FAILS
    } else {
        "run `sixfold cert renew`"
    };
    findings.problem(
        level,
        format!("{host}: the certificate of {} {when}{more}", first.name),
        remedy,
    );
}

pub(crate) fn versions(facts: &Facts, findings: &mut Findings) {
    skip_unreached_hosts(facts, findings, "the hosts' versions");
    // By program and version, who has it.
    let mut found: BTreeMap<&str, BTreeMap<&str, Vec<&str>>> = BTreeMap::new();
    let mut note = |program, version, owner| {
        found.entry(program).or_default().entry(version).or_default().push(owner)
    };
    note("Sixfold", facts.version.as_str(), "this command");
    let control = facts.control.as_ref().ok();
    let control_version = control.and_then(|control| control.survey.health.version.as_deref());
    if control.is_some() {
        note("Sixfold", control_version.unwrap_or("0.2.0 or older"), "the control plane");
    }
    for (host, answers) in facts.answers() {
        note("Sixfold", answers.report.installed_version.as_str(), host);
        for (server, release) in &answers.servers {
            note(server.as_str(), release.as_str(), host);
        }
        let services = answers.report.services.iter().filter(|service| service.is_outdated);
        let outdated =
            services.map(|service| &service.name).chain(&answers.report.outdated_instances);
        let outdated =
            Vec::from_iter(outdated.map(String::as_str).collect::<BTreeSet<_>>()).join(", ");
        if let Some(running) = answers.report.newer_running_version(control_version) {
            let installed = &answers.report.installed_version;
            findings.problem(
                Level::Warning,
                format!("{host}: the installed Sixfold {installed} is older than {running}, which already runs"),
                format!("install Sixfold {running} there before anything restarts; Sixfold cannot be downgraded"),
            );
        } else if !outdated.is_empty() {
            let message = format!("{host}: a replaced program or library still runs in {outdated}");
            findings.problem(Level::Warning, message, "run `sixfold upgrade`");
        }
    }
    let remedy = match facts.setup {
        Setup::Installed => UPGRADE,
        Setup::Kubernetes => "wait for `helm upgrade` to reach all pods; see `kubectl get sfc -A`",
        Setup::Development => {
            "stop `sixfold dev up` with Ctrl-C, then start it again with this version"
        }
        Setup::Manual => {
            "install the same version everywhere, and restart the services one zone at a time"
        }
    };
    for (program, versions) in found.iter().filter(|(_, versions)| versions.len() > 1) {
        let each =
            versions.iter().map(|(version, owners)| format!("{version} ({})", owners.join(", ")));
        let each = each.collect::<Vec<_>>().join("; ");
        findings.problem(
            Level::Warning,
            format!("the versions of {program} differ: {each}"),
            remedy,
        );
    }
    let checked = servers::unchecked(facts, findings);
    if facts.control.is_ok() || facts.answers().next().is_some() {
        findings.otherwise(format!("Sixfold {}; no skew found{checked}", facts.version));
    } else if findings.all.is_empty() {
        findings.skip("not checked, since the control plane does not answer");
    }
}
