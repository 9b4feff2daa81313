//! Actions that create a cluster from a snapshot, a moment or a live cluster. They check the request and record it;
//! the reconciler creates the volume.

use std::time::Duration;

use registry::{ClusterSpec, DISCARD_INHERITED, DbCluster};
use serde_json::Value;
use types::VolumeId;

use super::{Action, action, clusters, options, snapshots};
use crate::model::engines;
use crate::model::login::Login;
use crate::model::notes::{self, Operation};
use crate::model::snapshots::Status;
use crate::model::state::State;
use crate::protocol::error::require;
use crate::{Error, Params, Point, Result, Time};

/// A client's clock may be ahead by this much.
const SKEW_MAX: Duration = Duration::from_secs(2);

pub(super) const ACTIONS: &[Action] = &[
    action(
        "RestoreDBClusterFromSnapshot",
        from_snapshot,
        &[options::PARAMETERS, "SnapshotIdentifier Engine EngineVersion AvailabilityZones Tags"],
    ),
    action(
        "RestoreDBClusterToPointInTime",
        to_point_in_time,
        &[
            options::PARAMETERS,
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
    let snapshot = &state.snapshot(params.required("SnapshotIdentifier")?)?.value;
    state.require_backup("a restore")?;
    require(snapshot.status == Status::Available, || {
        snapshots::invalid_state(snapshot, "is not available")
    })?;
    require(!snapshot.is_missing, || {
        snapshots::invalid_state(
            snapshot,
            "is not at the backup's present location; if the backup was moved, use `sixfold restore --from`",
        )
    })?;
    engines::check_same(params, &snapshot.engine)?;
    let spec = options::new_cluster(state, params, snapshot.engine.clone())?;
    let point = Point::Snapshot(snapshot.backup_name.clone());
    let operation = Operation::Restore { source: snapshot.volume, point };
    create(state, params, spec, &operation, snapshot.login.clone())
}

fn to_point_in_time(state: &State<'_>, params: &Params) -> Result<Value> {
    let status = state.cluster(params.required("SourceDBClusterIdentifier")?)?;
    let cluster = &status.cluster;
    state.require_alive(status)?;
    let volume = state.database_volume(cluster)?.id;
    let spec = options::new_cluster(state, params, cluster.engine.clone())?;
    let is_clone =
        params.parsed("RestoreType", "full-copy or copy-on-write", |kind| match kind {
            "full-copy" => Some(false),
            _ => (kind == "copy-on-write").then_some(true),
        })?;
    let (time, is_latest) =
        (params.time("RestoreToTime")?, params.is_set("UseLatestRestorableTime")?);
    let operation = match (is_clone == Some(true), time, is_latest) {
        (true, None, _) => Operation::Clone { source: volume },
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

/// What a cluster's backup can restore now.
pub(super) struct Periods {
    /// Oldest first, each with its volume. The last reaches the present, since a restore waits for the backup.
    all: Vec<(Time, Time, VolumeId)>,
}

impl Periods {
    pub fn read(state: &State<'_>, cluster: &DbCluster, purpose: &str) -> Result<Periods> {
        state.require_backup(purpose)?;
        let (current, created) =
            (state.database_volume(cluster)?.id, notes::created(&cluster.annotations));
        let all = state.api.backend.periods(&state.lineage(cluster));
        let mut all =
            all.map_err(|error| Error::unavailable(format!("cannot read the backup: {error:#}")))?;
        all.retain(|(_, to, _)| Some(*to) >= created);
        // Right after an undo, the current volume's last period may be from before the rewind.
        let tenures = match state.control.backup_history() {
            // A control plane of 0.2.0.
            Err(error) if error.code() == Some(registry::ProblemCode::NotFound) => Vec::new(),
            outcome => outcome?.tenures,
        };
        let open = tenures.iter().find(|of| of.volume == current && of.until_us.is_none());
        let (since, now) = (open.map(|open| Time(open.from_us)), Time::now().plus(SKEW_MAX));
        if let Some(last) = all.last_mut().filter(|last| last.2 == current) {
            match since.filter(|since| last.1 < *since) {
                Some(since) => all.push((since, now, current)),
                None => last.1 = now.max(last.1),
            }
        }
        Ok(Periods { all })
    }

    pub fn volume_at(&self, time: Time) -> Option<VolumeId> {
        self.all.iter().rfind(|(from, to, _)| (*from..=*to).contains(&time)).map(|period| period.2)
    }

    /// The restorable moment that is closest before `time`, or else the first.
    pub fn nearest(&self, time: Time) -> Option<Time> {
        let before =
            self.all.iter().filter(|(from, ..)| *from <= time).map(|(_, to, _)| time.min(*to));
        before.max().or(self.all.first().map(|first| first.0))
    }

    pub fn refusal(&self, time: Time) -> String {
        let periods: Vec<_> =
            self.all.iter().map(|(from, to, _)| format!("{from} to {to}")).collect();
        match periods.is_empty() {
            true => {
                format!("{time} cannot be restored: the first backup image is not complete yet")
            }
            false => format!("{time} cannot be restored; choose from {}", periods.join(", ")),
        }
    }
}
