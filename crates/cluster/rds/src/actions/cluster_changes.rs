//! `ModifyDBCluster`, which may also begin a rename or a major upgrade.

use registry::{ClusterChange, ClusterPhase, ClusterStatus, EngineVersion};
use serde_json::Value;

use super::clusters::{answer, master, resume};
use super::options::{self, Options};
use super::{Action, action, aws_options};
use crate::model::events::Source;
use crate::model::login::Login;
use crate::model::names::{INSTANCE_GROUP, new_name};
use crate::model::notes::{self, Operation, Upgrade};
use crate::model::state::{State, invalid_state};
use crate::model::{engines, groups};
use crate::protocol::error::require;
use crate::{Error, Params, Result};

const NEW_NAME: &str = "NewDBClusterIdentifier";
const INSTANCES_GROUP: &str = "DBInstanceParameterGroupName";

pub(super) const ACTIONS: &[Action] = &[action(
    "ModifyDBCluster",
    modify,
    &[
        options::PARAMETERS,
        aws_options::PARAMETERS,
        NEW_NAME,
        INSTANCES_GROUP,
        "ApplyImmediately MasterUserPassword EngineVersion AllowMajorVersionUpgrade",
    ],
)];

fn modify(state: &State<'_>, params: &Params) -> Result<Value> {
    let status = state.named_cluster(params)?;
    let cluster = &status.cluster;
    require(state.status(status) != "deleting", || invalid_state(cluster, "is being deleted"))?;
    let target = upgrade_target(state, params, &cluster.engine)?;
    require(params.number("Port", 0..=u16::MAX)?.is_none_or(|port| port == cluster.port), || {
        Error::combination("Port cannot be changed; restore or clone the cluster with another one")
    })?;
    // A record of 0.2.0 must learn what its group sets before it leaves the group. The action then starts again.
    groups::reconcile(state.control, [cluster])?;
    let engine = target.as_ref().unwrap_or(&cluster.engine);
    let mut options = Options::read(state, params, engine, Some(cluster))?;
    let mut of_instances =
        options::group(state, params, (INSTANCES_GROUP, INSTANCE_GROUP), engine)?;
    let mut operation = rename(state, params, status)?;
    if let Some(to) = target {
        require(operation.is_none(), || {
            Error::combination("rename and upgrade a cluster in two requests")
        })?;
        let (cluster_group, instance_group) =
            (options.postpone(), of_instances.take().map(|group| group.name));
        let label = params.required("EngineVersion")?.to_owned();
        operation = Some(upgrade(
            state,
            params,
            status,
            Upgrade { to, label, cluster_group, instance_group },
        )?);
    }
    let mut changes = options.changes(cluster);
    changes.extend(
        cluster
            .instances
            .iter()
            .filter_map(|instance| Some(of_instances.as_ref()?.for_instance(&instance.name))),
    );
    changes.extend(operation.map(|operation| {
        ClusterChange::Annotate(notes::edit(notes::OPERATION, Some(operation.to_note())))
    }));
    if let Some(password) = params.text("MasterUserPassword") {
        require(state.global_of(cluster).is_none_or(registry::GlobalView::is_primary), || {
            Error::combination("MasterUserPassword can be changed only in the primary region")
        })?;
        let login = Login::of(cluster);
        let master = master(state, &cluster.engine, login.user(&cluster.engine), password)?;
        changes.push(ClusterChange::Master(master));
    }
    let changed = state.change(cluster, changes)?;
    Source::cluster(&cluster.name).record(
        state.control,
        "configuration change",
        "DB cluster modified",
    );
    Ok(answer(state, &changed))
}

/// The engine that `EngineVersion` asks for, if that is another major version.
fn upgrade_target(
    state: &State<'_>,
    params: &Params,
    own: &EngineVersion,
) -> Result<Option<EngineVersion>> {
    let Some(version) =
        params.text("EngineVersion").filter(|given| !engines::stands_for(given, own))
    else {
        return Ok(None);
    };
    let to = engines::find(state.control, &engines::name(own), Some(version))?;
    let numbers = |engine: &EngineVersion| {
        Vec::from_iter(engine.version.split('.').map(|part| part.parse::<u32>().ok()))
    };
    require(numbers(&to) > numbers(own), || {
        Error::combination(format!("EngineVersion cannot go back from {own} to {to}"))
    })?;
    require(params.is_set("AllowMajorVersionUpgrade")?, || {
        Error::combination(format!("EngineVersion {version} needs AllowMajorVersionUpgrade"))
    })?;
    Ok(Some(to))
}

/// Checks what a rename and an upgrade both need.
fn check_outage(
    state: &State<'_>,
    params: &Params,
    status: &ClusterStatus,
    what: &str,
) -> Result<()> {
    state.require_status(status, &["available"])?;
    state.database_volume(&status.cluster)?;
    require(state.global_of(&status.cluster).is_none(), || {
        invalid_state(
            &status.cluster,
            &format!("is a part of a global cluster, which rules out {what}"),
        )
    })?;
    require(params.is_set("ApplyImmediately")?, || {
        Error::combination(format!(
            "{what} restarts the instances, and there is no maintenance window to wait for; give ApplyImmediately"
        ))
    })
}

fn upgrade(
    state: &State<'_>,
    params: &Params,
    status: &ClusterStatus,
    upgrade: Upgrade,
) -> Result<Operation> {
    check_outage(state, params, status, "a major upgrade")?;
    let cluster = &status.cluster;
    let of_instances = cluster
        .instances
        .iter()
        .map(|instance| (&instance.annotations, &upgrade.instance_group, INSTANCES_GROUP));
    for (annotations, new, parameter) in of_instances.chain([(
        &cluster.annotations,
        &upgrade.cluster_group,
        "DBClusterParameterGroupName",
    )]) {
        if let Some(old) = annotations.get(notes::GROUP).filter(|_| new.is_none()) {
            let family = engines::family(&upgrade.to);
            return Err(Error::combination(format!(
                "parameter group {old} is for the old version; give a {parameter} of family {family}"
            )));
        }
    }
    // The new version starts with the old groups' values, before it gets the new ones.
    let mut present = cluster.parameters.clone();
    present.extend(cluster.instances.iter().flat_map(|instance| instance.parameters.clone()));
    present.retain(|name, _| !name.contains('.'));
    state.api.backend.check_parameters(&upgrade.to, &present).map_err(|error| {
        Error::combination(format!(
            "{} refuses a present parameter; reset it and reboot first: {error:#}",
            upgrade.to
        ))
    })?;
    Ok(Operation::Upgrade(upgrade))
}

fn rename(state: &State<'_>, params: &Params, status: &ClusterStatus) -> Result<Option<Operation>> {
    let cluster = &status.cluster;
    if params.text(NEW_NAME).is_none_or(|name| name.eq_ignore_ascii_case(&cluster.name)) {
        return Ok(None);
    }
    let to = new_name(params, NEW_NAME)?;
    state.require_free(&to)?;
    require(!cluster.external, || {
        invalid_state(cluster, "belongs to `sixfold dev up` and cannot be renamed")
    })?;
    check_outage(state, params, status, "a rename")?;
    if cluster.phase == ClusterPhase::Paused {
        return Err(resume(state, cluster)?);
    }
    let known = state.control.activation(state.database_volume(cluster)?.id)?.reported;
    require(known.is_some() || cluster.instances.is_empty(), || {
        Error::unavailable("the writer has not reported yet; try again")
    })?;
    Ok(Some(Operation::Rename { to, was_active: known.is_some_and(|known| known.is_active()) }))
}
