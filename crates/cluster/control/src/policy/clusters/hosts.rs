//! A host's registration, and the records that come with it: a development cluster's own processes, and an agent's
//! copies after the store was lost or rolled back (rule C64).

use registry::{
    ClusterPhase, DbCluster, DbEndpoint, DbInstance, EndpointTarget, ExternalCluster, HostMark,
    HostRegistration, Listener, NameSuffix, Parameters, Problem, ProblemCode, READER_ENDPOINT,
    WRITER_ENDPOINT, local_names,
};
use types::Az;

use super::validate::{self, require};
use super::{Fleet, requests};
use crate::error::problem;
use crate::policy::staleness;

/// Refuses a registration that is malformed, is meant for another installation or host, or knows more than the store.
pub(crate) fn check(fleet: &Fleet<'_>, registration: &HostRegistration) -> Result<(), Problem> {
    let (host, installation) = (&registration.host, fleet.state.cluster);
    let name = &host.name;
    validate::name("host", name)?;
    let is_zone = |zone: &String| zone.parse::<Az>().is_ok_and(|az| az.as_str() == zone);
    let has_zones = !host.zones.is_empty() && host.zones.iter().all(is_zone);
    require(has_zones && !host.addresses.is_empty(), || {
        format!("host {name} needs a valid zone and at least one address")
    })?;
    if let Some(theirs) = registration.installation.filter(|theirs| *theirs != installation) {
        let message = format!(
            "host {name} belongs to installation {theirs}, not {installation}; correct --control, \
             or recover the control store"
        );
        return Err(problem(ProblemCode::Mismatch, message));
    }
    require(!fleet.has_mark(name, HostMark::Removed), || {
        format!("host {name} was removed from the installation; run `sixfold join` to add it again")
    })?;
    let known = fleet.records.hosts.get(name);
    let is_other = known.is_some_and(|known| known.addresses.first() != host.addresses.first());
    if is_other && fleet.reports.agents.contains_key(name) && fleet.is_responsive(name) {
        let message =
            format!("an agent with another address is named {name}; choose another --name");
        return Err(problem(ProblemCode::InUse, message));
    }
    // The agent would take the silence for a deletion, and forget the cluster. A recovery forgets the hosts.
    let is_unheard_of = |copy: &&DbCluster| {
        let state = fleet.state;
        copy.volume
            .is_some_and(|id| !state.volumes.contains_key(&id) && !state.deleted.contains_key(&id))
    };
    match registration.clusters.iter().find(is_unheard_of).filter(|_| known.is_some()) {
        Some(copy) => Err(staleness::refusal(&format!(
            "host {name} has cluster {}, whose volume the store does not list",
            validate::shown(&copy.name)
        ))),
        None => Ok(()),
    }
}

/// The registered hosts that have been marked as removed.
pub(crate) fn removed(fleet: &Fleet<'_>) -> Vec<String> {
    let names = fleet.records.hosts.keys();
    names.filter(|name| fleet.has_mark(name, HostMark::Removed)).cloned().collect()
}

/// The records that an agent's copies replace or bring back. A cluster that the store lacks was deleted, unless the
/// store does not know the host either, and the cluster's own volume still exists.
pub(crate) fn recovered(fleet: &Fleet<'_>, registration: &HostRegistration) -> Vec<DbCluster> {
    let is_new = !fleet.records.hosts.contains_key(&registration.host.name);
    let recover = |copy: &DbCluster| match fleet.records.clusters.get(&copy.name) {
        Some(known) => copy
            .supersedes(known)
            .then(|| DbCluster { version: copy.version.max(known.version + 1), ..copy.clone() }),
        None => {
            let volume = fleet.state.volumes.get(&copy.volume?)?;
            let name = NameSuffix::split(&volume.name).0;
            // A rename is noted in the record before the volumes get the name.
            let is_renamed =
                registry::annotations::rename_target(copy).is_some_and(|to| to == name);
            let is_its =
                name == copy.name || (is_renamed && !fleet.records.clusters.contains_key(name));
            (is_new && is_its).then(|| DbCluster { name: name.to_owned(), ..copy.clone() })
        }
    };
    registration.clusters.iter().filter_map(recover).collect()
}

/// The record of a development cluster's own processes, if it is new or has changed. Its host is registered.
pub(crate) fn external(
    fleet: &Fleet<'_>,
    host: &str,
    external: &ExternalCluster,
) -> Result<Option<DbCluster>, Problem> {
    let known = fleet.records.clusters.get(&external.name);
    let volume = fleet.volumes.get(external.name.as_str());
    let Some(volume) = volume.filter(|_| known.is_none_or(|known| known.external)) else {
        return Ok(None);
    };
    let listener = |address| Listener { host: host.to_owned(), address, external: true };
    let mut cluster = known.cloned().unwrap_or_else(|| DbCluster {
        name: external.name.clone(),
        id: (volume.id.0 >> 75) as u64,
        phase: ClusterPhase::Running,
        external: true,
        endpoints: vec![DbEndpoint {
            name: WRITER_ENDPOINT.to_owned(),
            target: EndpointTarget::Writer,
            listeners: Vec::new(),
            annotations: Parameters::new(),
        }],
        ..DbCluster::default()
    });
    (cluster.engine, cluster.port) = (volume.engine.clone(), external.writer.port());
    cluster.endpoints[0].listeners = vec![listener(external.writer)];
    let is_listed = |process: &String| external.instances.iter().any(|(name, ..)| name == process);
    cluster.instances.retain(|one| !one.listener.external || is_listed(&one.process));
    for (process, zone, address) in &external.instances {
        let is_free =
            |name: &String| fleet.with(&cluster).all(|other| other.instance(name).is_none());
        let name = local_names::of_daemon(process).filter(is_free);
        if let Some(known) = cluster.instances.iter_mut().find(|one| one.process == *process) {
            known.listener = listener(*address);
            if let Some(name) = name.filter(|_| known.name == *process) {
                known.name = name;
            }
            continue;
        }
        let is_taken = fleet.with(&cluster).any(|other| other.instance(process).is_some());
        cluster.instances.push(DbInstance {
            name: name.unwrap_or_else(|| {
                if is_taken { format!("{}-{process}", external.name) } else { process.clone() }
            }),
            process: process.clone(),
            id: 0,
            zone: zone.clone(),
            listener: listener(*address),
            slot: 0,
            tier: 1,
            parameters: Parameters::new(),
            reboots: 0,
            transition: None,
            annotations: Parameters::new(),
        });
    }
    if cluster.endpoint(READER_ENDPOINT).is_none() {
        requests::add_endpoint(fleet, &mut cluster, READER_ENDPOINT, EndpointTarget::Reader)?;
    }
    Ok((known != Some(&cluster)).then_some(cluster))
}
