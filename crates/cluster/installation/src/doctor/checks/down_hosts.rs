//! Names a host of which nothing answers. That is the cause of several other findings, so it comes first, and they refer to it.

use crate::doctor::facts::{Control, Facts, Host};
use crate::doctor::finding::{Findings, Level};

use super::shared::{AGENT_SILENT_MS, may_be_control_host};

pub(crate) fn down_hosts(facts: &Facts, findings: &mut Findings) {
    for Host { name, address, .. } in facts.hosts.iter().filter(|host| is_down(facts, host)) {
        if facts.awaits_joins {
            let remedy = format!(
                "copy /etc/sixfold/join.json to {address}, and run `sixfold join FILE` there"
            );
            findings.problem(Level::Warning, format!("{name} has not joined yet"), remedy);
            continue;
        }
        let elsewhere = "add a host in its zone with `sixfold host invite`, and run";
        let if_gone = if facts.control.is_err() {
            "No host can be replaced until the control plane answers".to_owned()
        } else if may_be_control_host(facts, name) {
            format!(
                "If it is gone for good, give a new machine the address {address}, and run `sixfold join FILE` there with another \
                 control host's /etc/sixfold/join.json. For a machine at another address, {elsewhere} \
                 `sixfold host remove {name} --successor NEW --yes`"
            )
        } else {
            format!("If it is gone for good, {elsewhere} `sixfold host remove {name} --yes`")
        };
        findings.problem(
            Level::Warning,
            format!("{name} is down or cut off: none of its services answers at {address}"),
            format!("bring it back, or run `systemctl start sixfold.target` there. {if_gone}"),
        );
    }
}

/// Whether none of the host's processes gives a sign of life, to this machine or to the control plane.
pub(super) fn is_down(facts: &Facts, host: &Host) -> bool {
    let is_heard = |control: &Control| {
        let mut own = control.agents.iter().filter(|agent| agent.host.name == host.name);
        own.any(|agent| agent.seen_ms_ago.is_some_and(|ms| ms < AGENT_SILENT_MS))
            || control.survey.answers.keys().any(|node| host.has_node(node))
    };
    let has_sign_of_life = !host.is_unreachable
        || facts.open_endpoints.contains_key(&host.name)
        || facts.control_ports.iter().any(|(address, accepts)| *accepts && host.has(address))
        || facts.node_ports.iter().any(|(node, accepts)| *accepts && host.has_node(node))
        || facts.control.as_ref().is_ok_and(is_heard);
    !has_sign_of_life
}

/// The remedy for something that has stopped with its host. `None` if that host is not down.
pub(super) fn referral(facts: &Facts, is_its_host: impl Fn(&Host) -> bool) -> Option<String> {
    let host = facts.hosts.iter().find(|host| is_its_host(host) && is_down(facts, host))?;
    Some(format!("see {} above", host.name))
}
