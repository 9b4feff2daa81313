//! Checks that each cluster's endpoints are open in every zone, and that their poolers run.
//!
//! The routers are asked which addresses they serve. A connection to an endpoint would wake a paused cluster.

use std::collections::{BTreeMap, BTreeSet};

use registry::{DbState, EndpointRecord, HostMark, Listener, ObservedCluster};

use super::down_hosts::referral;
use super::shared::need_control;
use crate::doctor::facts::{Control, Facts};
use crate::doctor::finding::{Findings, Level};

/// A finding names so many endpoints, and counts the rest.
const NAMED_MAX: usize = 6;

/// Why an endpoint does not answer in a zone.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    NoAddress,
    RouterDown,
    Closed,
    PoolerDown,
}

pub(crate) fn endpoints(facts: &Facts, findings: &mut Findings) {
    let Some(control) = need_control(facts, findings) else { return };
    let zones = hosts_by_zone(control);
    let mut missing: BTreeMap<(&str, Cause), Vec<String>> = BTreeMap::new();
    for status in &control.clusters {
        let expected = status.cluster.endpoints.iter().filter(|it| should_answer(status, it));
        for endpoint in expected {
            let name = format!("{} of cluster {}", endpoint.name, status.cluster.name);
            let causes = zones
                .iter()
                .filter_map(|(zone, hosts)| Some((*zone, cause(facts, endpoint, hosts)?)));
            let causes: Vec<_> = causes.collect();
            if !causes.is_empty() && causes.len() == zones.len() {
                let message = format!("endpoint {name} answers in no zone");
                findings.problem(Level::Failure, message, "correct what is reported for each zone");
            }
            causes.into_iter().for_each(|key| missing.entry(key).or_default().push(name.clone()));
        }
    }
    for ((zone, cause), names) in missing {
        let (what, remedy) = explain(cause);
        let remedy = referral(facts, |host| zones[zone].contains(host.name.as_str()))
            .filter(|_| cause == Cause::RouterDown)
            .unwrap_or_else(|| remedy.to_owned());
        findings.problem(
            Level::Warning,
            format!("in zone {zone}, {what} {}", list(&names)),
            remedy,
        );
    }
    findings.otherwise("the endpoints of every available cluster are open in each zone");
}

fn hosts_by_zone(control: &Control) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut zones: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for host in control.agents.iter().map(|agent| &agent.host) {
        if !control.marks.contains(&(host.name.clone(), HostMark::Removed)) {
            for zone in &host.zones {
                zones.entry(zone).or_default().insert(&host.name);
            }
        }
    }
    zones
}

/// A pooler opens only when a server has told it who may log in.
fn should_answer(status: &ObservedCluster, endpoint: &EndpointRecord) -> bool {
    let is_available = status.state == DbState::Available;
    if status.cluster.external {
        return false;
    }
    if endpoint.options.pooled {
        return is_available && !status.cluster.instances.is_empty();
    }
    is_available || status.state == DbState::Paused
}

/// `None` if the endpoint is open on one of a zone's hosts.
fn cause(facts: &Facts, endpoint: &EndpointRecord, hosts: &BTreeSet<&str>) -> Option<Cause> {
    let mut cause = Cause::NoAddress;
    let is_in_zone = |listener: &&Listener| hosts.contains(listener.host.as_str());
    for Listener { host, address, .. } in endpoint.listeners.iter().filter(is_in_zone) {
        cause = cause.max(match facts.open_endpoints.get(host) {
            Some(open) if open.contains(address) => return None,
            Some(_) if endpoint.options.pooled => Cause::PoolerDown,
            Some(_) => Cause::Closed,
            None => Cause::RouterDown,
        });
    }
    Some(cause)
}

/// The words before the endpoints' names, and the remedy.
fn explain(cause: Cause) -> (&'static str, &'static str) {
    match cause {
        Cause::NoAddress => (
            "no host has an address for",
            "bring back or add a host in that zone, or free the endpoint's port on one; `sixfold cluster show` lists the addresses",
        ),
        Cause::RouterDown => (
            "no router answers for",
            "bring its host back, or run `systemctl start sixfold.target` there",
        ),
        Cause::Closed => (
            "the router does not listen for",
            "`journalctl -u 'sixfold-*'` on its host says why; usually another program has the port, which `ss -ltnp` shows",
        ),
        Cause::PoolerDown => (
            "the pooler does not run for",
            "see that pgbouncer is installed on its host, where `journalctl -u 'sixfold-*'` says why; until then, clients can use \
             the direct endpoints",
        ),
    }
}

fn list(names: &[String]) -> String {
    let (named, rest) = names.split_at(names.len().min(NAMED_MAX));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    format!("{}{more}", named.join(", "))
}
