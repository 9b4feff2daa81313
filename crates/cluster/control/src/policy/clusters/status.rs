//! The states of a cluster and its instances, from the record and the reports.

use registry::declarations::Declaration;
use registry::kubernetes;
use registry::start_failures::Cause;
use registry::{
    ClusterPhase, ClusterRecord, DbState, InstanceRecord, InstanceState, InstanceStatus, Listener,
    ObservedCluster, ParametersFailure,
};

use super::{Fleet, actions, is_master_pending, pool_status};
use crate::health::liveness::DOWN_AFTER;

/// What is known of a listener.
enum Listening {
    Open,
    NotYet,
    Failed(String),
}

fn listening(
    fleet: &Fleet<'_>,
    cluster: &str,
    Listener { host, address, .. }: &Listener,
) -> Listening {
    let own = fleet.reports.routers.get(&kubernetes::router_name(host, cluster));
    let address = &own.map_or(*address, |_| kubernetes::router_address(*address));
    let router = own.or(fleet.reports.routers.get(host));
    let router = router.filter(|(_, at)| fleet.since(Some(*at)) < DOWN_AFTER);
    match router.and_then(|(it, _)| it.listeners.iter().find(|(known, _)| known == address)) {
        Some((_, None)) => Listening::Open,
        Some((_, Some(problem))) => Listening::Failed(format!("host {host}: {problem}")),
        None if fleet.is_responsive(host) => Listening::NotYet,
        None => Listening::Failed(format!("host {host} is not responding")),
    }
}

/// Why a ready instance does not do its job on its host (rule C285).
fn unfitness(
    fleet: &Fleet<'_>,
    cluster: &ClusterRecord,
    instance: &InstanceRecord,
) -> Option<String> {
    let (unmet, host) = (fleet.unmet(cluster, &instance.process), &instance.listener.host);
    let is_writer = !cluster.secondary && fleet.is_writer(cluster, instance);
    let is_settled =
        instance.transition.is_none() && fleet.is_ready(instance) && !fleet.is_out_of_service(host);
    let has_failed = unmet.refuses_connections() || unmet.is_unfit() && !is_writer;
    let causes = unmet.summary().filter(|_| is_settled && has_failed)?;
    let remedy = if is_writer {
        "install that and reboot the instance, or promote a replica that has it"
    } else {
        "install the same packages there as on the writer's host"
    };
    Some(format!("host {host} cannot serve the databases: {causes}; {remedy}"))
}

fn instance(
    fleet: &Fleet<'_>,
    cluster: &ClusterRecord,
    instance: &InstanceRecord,
) -> InstanceStatus {
    let (report, host) = (fleet.report(instance), &instance.listener.host);
    let is_ready = fleet.is_ready(instance);
    let is_hung =
        fleet.heartbeat(&instance.process).is_some_and(|beat| beat.state() == InstanceState::Hung);
    let problem = match report {
        _ if is_hung => Some(format!("its disk on host {host} does not answer")),
        Some(report) if is_ready => {
            report.master_problem.clone().filter(|_| is_master_pending(cluster))
        }
        // It has been given other ports since.
        Some(_) if fleet.failure(instance).is_some_and(|(it, _)| !it.is_about(instance)) => None,
        Some(report) => report.problem.as_ref().map(|problem| {
            let lacks = fleet.reports.fitness.of_host(host, cluster).summary();
            lacks.map_or_else(|| problem.clone(), |lacks| format!("on {host}, {lacks}; {problem}"))
        }),
        None if is_ready || fleet.is_responsive(host) => None,
        None => Some(format!("host {host} is not responding")),
    };
    let problem = problem.or_else(|| unfitness(fleet, cluster, instance));
    let state = match (cluster.phase, instance.transition) {
        (_, Some(DbState::Deleting)) => DbState::Deleting,
        (ClusterPhase::Stopped, _) if fleet.is_down(instance) => DbState::Stopped,
        (ClusterPhase::Stopped, _) => DbState::Stopping,
        (ClusterPhase::Paused, _) if fleet.is_down(instance) => DbState::Paused,
        (ClusterPhase::Paused, _) => DbState::Available,
        _ if fleet.is_out_of_service(host) && fleet.has_stopped(instance) => DbState::Stopped,
        _ if problem.is_some() => DbState::Failed,
        (_, Some(transition)) => transition,
        _ if is_ready => DbState::Available,
        _ => DbState::Starting,
    };
    let has_written = cluster.instances.iter().any(|other| fleet.is_writer(cluster, other));
    let will_write = || {
        !cluster.secondary
            && !has_written
            && !fleet.has_writer(cluster)
            && actions::first(fleet, cluster).is_some_and(|first| first.name == instance.name)
    };
    let is_writer = !cluster.secondary && fleet.is_writer(cluster, instance) || will_write();
    let beat = fleet.heartbeat(&instance.process).filter(|_| is_ready && !is_writer);
    let parameters = fleet.parameters(instance);
    let parameters = parameters.filter(|report| report.is_about(&cluster.parameters_of(instance)));
    let not_in_force = parameters.and_then(|report| report.problem.clone());
    InstanceStatus {
        name: instance.name.clone(),
        state,
        is_writer,
        pending_reboot: report.is_some_and(|report| report.pending_reboot),
        pending_forwarding: fleet.is_forwarding_pending(cluster, instance),
        lag_ms: beat.and_then(|beat| beat.lag_ms),
        problem: problem.filter(|_| state == DbState::Failed).or(not_in_force),
    }
}

/// Whether the instance may be running, and its agent has not said that it has acted on the cluster's last request
/// (`missing-report-is-not-done`). One that does not run gets the current record when it starts.
fn awaits_agent(fleet: &Fleet<'_>, cluster: &ClusterRecord, instance: &InstanceRecord) -> bool {
    let host = &instance.listener.host;
    if fleet.report(instance).is_none() {
        let may_be_unheard = fleet.since(None) < DOWN_AFTER;
        return may_be_unheard
            || fleet.is_responsive(host)
            || fleet.heartbeat(&instance.process).is_some();
    }
    let reported = fleet.reports.generations.get(host).and_then(|all| all.get(&instance.process));
    // While a cluster has no writer, agents leave its replicas as they are, and those go on serving.
    let is_passed_over = fleet.report(instance).is_some_and(|report| report.pid.is_some())
        && fleet
            .parameters(instance)
            .is_some_and(|report| !report.is_about(&cluster.parameters_of(instance)));
    is_passed_over || reported.is_some_and(|generation| *generation < cluster.changes)
}

/// Whether the instance accepts connections with other settings than the record's, by its agent's last report. That report
/// counts however old it is, since only the agent changes them.
fn lacks_settings(fleet: &Fleet<'_>, cluster: &ClusterRecord, instance: &InstanceRecord) -> bool {
    let (host, process) = (&instance.listener.host, &instance.process);
    let agent =
        fleet.reports.agents.get(host).and_then(|(heartbeat, _)| heartbeat.instances.get(process));
    let Some(report) = agent.filter(|report| report.id == instance.id && fleet.is_ready(instance))
    else {
        return false;
    };
    let parameters = fleet.reports.parameters.get(host).and_then(|all| all.get(process));
    let forwards_otherwise = report.pid.is_some()
        && !fleet.is_writer(cluster, instance)
        && report.forwards_writes != cluster.forwards_writes();
    forwards_otherwise
        || parameters
            .is_some_and(|parameters| !parameters.is_about(&cluster.parameters_of(instance)))
}

/// Which of the record's parameters the instance's agent has failed to put in force.
fn parameters_failure(
    fleet: &Fleet<'_>,
    cluster: &ClusterRecord,
    instance: &InstanceRecord,
) -> Option<ParametersFailure> {
    let report = fleet.parameters(instance)?;
    let wanted = cluster.parameters_of(instance);
    report.failure_among(wanted.keys()).filter(|_| report.is_about(&wanted))
}

/// Takes `available` from a cluster whose instances have all failed to start.
///
/// A stall shows only after the time that a failover may take, but here no instance is left to fail over to. A secondary
/// has no writer to miss, so it would never stall. The caller shows a stall first, since that may name a deeper cause.
pub(crate) fn show_failed_starts(fleet: &Fleet<'_>, status: &mut ObservedCluster) {
    let cluster = &status.cluster;
    let has_failed = |(record, seen): &(&InstanceRecord, &InstanceStatus)| {
        // One that has crashed may be back in a moment, and one without a report may only be new.
        let has_tried = record.transition.is_some() && fleet.report(record).is_some();
        let is_down = seen.state == DbState::Failed && !fleet.is_ready(record);
        is_down && !record.options.held && (has_tried || cluster.secondary)
    };
    let all = cluster.instances.iter().zip(&status.instances);
    let staying = Vec::from_iter(all.filter(|(_, seen)| seen.state != DbState::Deleting));
    let Some((_, first)) = staying.first() else { return };
    if status.state != DbState::Available || !staying.iter().all(has_failed) {
        return;
    }
    let why = first.problem.as_deref().unwrap_or_default();
    status.problem = Some(format!("no instance is running ({}: {why})", first.name));
    status.state = if cluster.secondary { DbState::Failed } else { DbState::Stalled };
}

/// A cluster as clients see it.
pub(crate) fn status(fleet: &Fleet<'_>, known: &ClusterRecord) -> ObservedCluster {
    let instances: Vec<_> = known.instances.iter().map(|it| instance(fleet, known, it)).collect();
    let mut cluster = known.clone();
    cluster.set_domain(fleet.domain().as_ref());
    let namespace = fleet
        .records
        .documents
        .get(kubernetes::NAMESPACE)
        .and_then(|document| document.value.as_str());
    if let Some(namespace) = namespace {
        cluster.options.namespace = Some(namespace.to_owned());
    }
    let awaiting = known.instances.iter().filter(|instance| awaits_agent(fleet, known, instance));
    let awaiting: Vec<u64> = awaiting.map(|instance| instance.id).collect();
    for instance in &mut cluster.instances {
        instance.options.parameters_failure = parameters_failure(fleet, known, instance);
        let is_held = fleet.failure(instance).is_some_and(|(it, _)| it.cause == Cause::Held);
        instance.options.held = is_held;
        instance.options.awaits_agent = awaiting.contains(&instance.id);
        let outcome = fleet.parameters(instance).and_then(|report| report.declaration.clone());
        instance.options.declaration_outcome = outcome;
        let is_pending = fleet.report(instance).is_some_and(|report| report.pending_reboot);
        let report = fleet.parameters(instance).filter(|_| is_pending);
        instance.options.running_class = report.and_then(|report| report.running_class.clone());
    }
    let declared = known.options.declaration.clone().map(Declaration::without_verifiers);
    cluster.options.declaration = declared;
    cluster.options.common.redact_unreadable();
    cluster.master.iter_mut().for_each(|master| master.verifier.clear());
    let (mut problem, mut is_opening) = (None, false);
    for endpoint in cluster.endpoints.iter_mut().filter(|_| !kubernetes::is_green(known)) {
        pool_status::annotate(fleet, known, endpoint);
        endpoint.listeners.sort_by_key(|listener| {
            let has_failed =
                matches!(listening(fleet, &known.name, listener), Listening::Failed(_));
            (has_failed, fleet.is_out_of_service(&listener.host))
        });
        let is_open = |listener| matches!(listening(fleet, &known.name, listener), Listening::Open);
        endpoint.options.is_closed =
            !endpoint.listeners.is_empty() && !endpoint.listeners.iter().any(is_open);
        match endpoint.listeners.first().map(|listener| listening(fleet, &known.name, listener)) {
            Some(Listening::Failed(why)) => {
                problem = Some(format!("endpoint {}: {why}", endpoint.name));
            }
            // A blocked pool may never open, and requests that could cure it must not wait for that.
            Some(Listening::NotYet) => is_opening |= !pool_status::is_blocked(endpoint),
            Some(Listening::Open) | None => {}
        }
    }
    let writer = known.instances.iter().find(|it| !known.secondary && fleet.is_writer(known, it));
    if let Some((writer, why)) = writer.and_then(|it| Some((it, unfitness(fleet, known, it)?))) {
        problem =
            Some(format!("a database refuses connections on the writer {}: {why}", writer.name));
    }
    if fleet.volume(known).is_none() {
        problem = Some("its volume has been deleted; restore it, or delete the cluster".to_owned());
    }
    let any = |state| instances.iter().any(|instance| instance.state == state);
    let is_starting = |(record, status): (&InstanceRecord, &InstanceStatus)| {
        record.transition == Some(DbState::Starting) && status.state == DbState::Starting
    };
    let is_forwarding_pending = instances.iter().any(|instance| instance.pending_forwarding);
    let is_reloading =
        known.instances.iter().any(|instance| lacks_settings(fleet, known, instance));
    let any_is_ready = known.instances.iter().any(|instance| fleet.is_ready(instance));
    let unreadable = known.unreadable_problem();
    let state = match known.phase {
        _ if unreadable.is_some() => DbState::Failed,
        ClusterPhase::CreatingVolume | ClusterPhase::AwaitingVolume => DbState::Creating,
        ClusterPhase::Deleting { .. } => DbState::Deleting,
        ClusterPhase::Stopped if any(DbState::Stopping) => DbState::Stopping,
        ClusterPhase::Stopped => DbState::Stopped,
        _ if problem.is_some() => DbState::Failed,
        ClusterPhase::Paused if !any(DbState::Available) => DbState::Paused,
        _ if known.instances.iter().zip(&instances).any(is_starting) => DbState::Starting,
        _ if is_opening || is_forwarding_pending || is_reloading => DbState::Modifying,
        _ if is_master_pending(known)
            && (any(DbState::Available) || any_is_ready && any(DbState::Failed)) =>
        {
            DbState::Modifying
        }
        _ => DbState::Available,
    };
    let problem = unreadable.or(problem).filter(|_| state == DbState::Failed);
    ObservedCluster { cluster, state, problem, instances }
}
