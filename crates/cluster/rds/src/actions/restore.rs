//! Actions that create a cluster from a snapshot, a moment or a live cluster. They check the request and record it;
//! the reconciler creates the volume.

use registry::{ClusterSpec, DISCARD_INHERITED};
use serde_json::Value;

use super::{Action, action, aws_options, clusters, options, snapshots, subnets};
use crate::model::engines;
use crate::model::login::Login;
use crate::model::notes::{self, Operation};
use crate::model::periods::Periods;
use crate::model::state::State;
use crate::{Error, Params, Point, Result};

pub(super) const ACTIONS: &[Action] = &[
    action(
        "RestoreDBClusterFromSnapshot",
        from_snapshot,
        &[
            options::PARAMETERS,
            aws_options::PARAMETERS,
            subnets::NAME,
            "SnapshotIdentifier Engine EngineVersion AvailabilityZones Tags",
        ],
    ),
    action(
        "RestoreDBClusterToPointInTime",
        to_point_in_time,
        &[
            options::PARAMETERS,
            aws_options::PARAMETERS,
            subnets::NAME,
            "SourceDBClusterIdentifier RestoreType RestoreToTime UseLatestRestorableTime Tags",
        ],
    ),
];

fn create(
    state: &State<'_>,
    params: &Params,
    mut spec: ClusterSpec,
    operation: &Operation,
    login: Login,
) -> Result<Value> {
    spec.existing_volume = true;
    // A group that is named decides alone. Without one, the copy keeps its source's parameters.
    let has_group = params.text("DBClusterParameterGroupName").is_some();
    if has_group && spec.engine.profile().copies_inherit_parameters {
        spec.parameters.insert(DISCARD_INHERITED.into(), "*".into());
    }
    spec.annotations.insert(notes::OPERATION.into(), operation.to_note());
    login.pass_to(&mut spec);
    Ok(clusters::answer(state, &options::create(state, &spec)?))
}

fn from_snapshot(state: &State<'_>, params: &Params) -> Result<Value> {
    let snapshot = snapshots::restorable(state, params.required("SnapshotIdentifier")?)?;
    engines::check_same(params, &snapshot.engine)?;
    let spec = options::new_cluster(state, params, snapshot.engine.clone())?;
    let point = snapshot.point();
    let operation = Operation::Restore { source: snapshot.volume, point };
    create(state, params, spec, &operation, snapshot.login)
}

fn to_point_in_time(state: &State<'_>, params: &Params) -> Result<Value> {
    let status = state.cluster(params.required("SourceDBClusterIdentifier")?)?;
    let cluster = &status.cluster;
    state.require_alive(status)?;
    let volume = state.database_volume(cluster)?.id;
    let mut spec = options::new_cluster(state, params, cluster.engine.clone())?;
    spec.annotations.insert(notes::ENGINE_VERSION.into(), engines::version_of(cluster).into());
    let is_clone =
        params.parsed("RestoreType", "full-copy or copy-on-write", |kind| match kind {
            "full-copy" => Some(false),
            _ => (kind == "copy-on-write").then_some(true),
        })?;
    let (time, is_latest) =
        (params.time("RestoreToTime")?, params.is_set("UseLatestRestorableTime")?);
    let operation = match (is_clone == Some(true), time, is_latest) {
        (true, None, _) => {
            let group = notes::get(&cluster.annotations, notes::CLONE_GROUP).unwrap_or(cluster.id);
            spec.annotations.insert(notes::CLONE_GROUP.into(), group.to_string());
            Operation::Clone { source: volume }
        }
        (true, Some(_), _) => {
            return Err(Error::combination("a copy-on-write restore cannot have a RestoreToTime"));
        }
        (false, None, true) => {
            state.require_backup("a full-copy restore")?;
            Operation::Restore { source: volume, point: Point::Latest }
        }
        (false, Some(time), false) => {
            let periods = Periods::read(state, cluster, "RestoreToTime")?;
            let source = periods.volume_at(time).ok_or_else(|| {
                Error::new(
                    "InvalidRestoreFault",
                    format!("RestoreToTime {}", periods.refusal(time)),
                )
            })?;
            Operation::Restore { source, point: Point::Time(time) }
        }
        (false, ..) => {
            return Err(Error::combination("give either RestoreToTime or UseLatestRestorableTime"));
        }
    };
    create(state, params, spec, &operation, Login::of(cluster))
}
