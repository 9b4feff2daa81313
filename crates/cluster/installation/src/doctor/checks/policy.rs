//! Checks that every host follows the installation's policy, and that the policy itself is in order.

use std::collections::BTreeSet;

use registry::policy::{Exposure, HostFacts, Policy};

use super::shared::{need_control, skip_unreached_hosts};
use crate::client::policy::PolicyStatus;
use crate::client::rule_differences::{self, HOW_TO_SHARE_RULES};
use crate::doctor::facts::Facts;
use crate::doctor::finding::{Findings, Level};
use crate::host::secrets::ROTATIONS;

/// With one in each of so many zones, the control plane outlasts the loss of any zone.
const CONTROL_HOSTS: usize = 3;

pub(crate) fn policy(facts: &Facts, findings: &mut Findings) {
    skip_unreached_hosts(facts, findings, "the hosts' rules and revocations");
    for (host, answers) in facts.answers() {
        match &answers.policy {
            Ok(status) => check_host(findings, host, status, answers.lacks_policy_changes),
            Err(error) => findings.skip(format!("the policy on {host} was not checked: {error}")),
        }
    }
    if let Some(message) = rule_differences::describe(statuses(facts)) {
        findings.problem(Level::Warning, message, HOW_TO_SHARE_RULES);
    }
    let Some(control) = need_control(facts, findings) else { return };
    if let Some(policy) = &control.policy {
        check_ignored_files(facts, findings, policy);
        check_control_hosts(findings, policy);
        check_exposures(facts, findings, policy);
    }
    if statuses(facts).next().is_some() {
        findings.otherwise("the hosts have the same authentication rules and revocations");
    }
}

fn statuses(facts: &Facts) -> impl Iterator<Item = (&str, &PolicyStatus)> {
    facts.answers().filter_map(|(host, answers)| Some((host, answers.policy.as_ref().ok()?)))
}

fn check_host(findings: &mut Findings, host: &str, status: &PolicyStatus, lacks_changes: bool) {
    let lag = lacks_changes.then_some("it lacks the latest changes, which may include revocations");
    if let Some(why) = status.problem.as_deref().or(lag) {
        findings.problem(
            Level::Warning,
            format!("{host} does not follow the installation's policy: {why}"),
            "correct what `journalctl -u sixfold-host` reports there; the host then catches up by itself",
        );
    }
    if let Some(why) = &status.own_file_problem {
        findings.problem(
            Level::Failure,
            format!(
                "{host} cannot load its authentication rules, so no instance can start there: {why}"
            ),
            "correct the file, or replace it on every host with `sixfold rules set --hba FILE`",
        );
    }
    for (instance, why) in &status.pending_instances {
        findings.problem(
            Level::Warning,
            format!("{host}: the shared authentication rules are not in force in {instance}: {why}"),
            "if that lasts, read `journalctl -u sixfold-agent` there, and correct the rules with `sixfold rules set --hba FILE`",
        );
    }
}

/// Someone who edits a host's own file expects that to have an effect.
fn check_ignored_files(facts: &Facts, findings: &mut Findings, policy: &Policy) {
    for (host, status) in statuses(facts).filter(|(_, status)| status.uses_shared_rules) {
        let own = policy.get::<HostFacts>(host).and_then(|facts| facts.own_rules);
        if let Some(file) = status.own_file.as_ref().filter(|_| own != status.rules) {
            findings.problem(
                Level::Warning,
                format!("{host}: {file} differs from the shared authentication rules, which apply in its place"),
                format!("remove `hba` from agent.toml there, or share the file with `sixfold rules set --hba {file}`"),
            );
        }
    }
}

fn check_control_hosts(findings: &mut Findings, policy: &Policy) {
    let Some(control) = policy.control_hosts() else { return };
    let zones: BTreeSet<&str> = control.hosts.iter().map(|host| host.zone.as_str()).collect();
    if control.hosts.len() != CONTROL_HOSTS || zones.len() != CONTROL_HOSTS {
        let each = control.hosts.iter().map(|host| format!("{} (zone {})", host.name, host.zone));
        findings.problem(
            Level::Warning,
            format!(
                "etcd and the control plane should run on three hosts in three zones, and run on {}",
                each.collect::<Vec<_>>().join(", ")
            ),
            "if `sixfold host remove` was interrupted, run it again; otherwise retire one of them with `sixfold host remove NAME \
             --successor OTHER`, where OTHER is in a zone that has none",
        );
    }
}

/// A secret on a removed host's disks is exposed for as long as any host still has it.
fn check_exposures(facts: &Facts, findings: &mut Findings, policy: &Policy) {
    for (removed, Exposure { secrets }) in policy.all::<Exposure>() {
        for (kind, fingerprint) in &secrets {
            let mut in_use = statuses(facts).filter_map(|(_, status)| status.secrets.get(kind));
            if in_use.any(|fingerprints| fingerprints.contains(fingerprint)) {
                let (secret, remedy) = rotation(kind);
                // A suffix says that another machine has the name now.
                let machine = match removed.split_once('.') {
                    Some((host, _)) => format!("the machine that was {host}"),
                    None => format!("the removed host {removed}"),
                };
                let message = format!("{machine} held {secret}, which is still in use");
                let remedy = format!(
                    "{remedy}; or, if its disks have been erased, run `sixfold host remove {} --erased --yes`",
                    removed.replace('.', "-")
                );
                findings.problem(Level::Warning, message, remedy);
            }
        }
    }
}

/// What a kind of secret is called, and how to replace it.
fn rotation(kind: &str) -> (&str, &'static str) {
    let known = ROTATIONS.into_iter().find(|(known, ..)| *known == kind);
    known.map_or(
        (kind, "a later release has recorded this; run its `sixfold doctor`"),
        |(_, name, remedy)| (name, remedy),
    )
}
