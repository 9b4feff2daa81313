//! Actions on snapshots.

use admin::snapshots::is_needed_by;
use registry::{DbCluster, VolumeInfo};
use serde_json::{Value, json};

use super::listing::{self, Listing};
use super::{Action, action, clusters, tags};
use crate::model::engines;
use crate::model::names::{SNAPSHOT, new_name};
use crate::model::snapshots::{self, Snapshot, Status};
use crate::model::state::State;
use crate::protocol::error::require;
use crate::{Error, Params, Result};

const NAME: &str = "DBClusterSnapshotIdentifier";
const SNAPSHOTS_MAX: usize = 1000;

pub(super) const ACTIONS: &[Action] = &[
    action("CreateDBClusterSnapshot", create, &[NAME, "DBClusterIdentifier Tags"]),
    action(
        "DescribeDBClusterSnapshots",
        list,
        &[
            NAME,
            "DBClusterIdentifier DbClusterResourceId SnapshotType IncludeShared IncludePublic",
            listing::PARAMETERS,
        ],
    ),
    action("DescribeDBClusterSnapshotAttributes", attributes, &[NAME]),
    action("DeleteDBClusterSnapshot", delete, &[NAME]),
];

const LISTING: Listing = Listing {
    name: "DBClusterSnapshots",
    order: &[NAME],
    filters: &[
        ("db-cluster-id", "DBClusterIdentifier"),
        ("db-cluster-snapshot-id", NAME),
        ("snapshot-type", "SnapshotType"),
        ("engine", "Engine"),
    ],
};

pub(super) fn invalid_state(snapshot: &Snapshot, problem: &str) -> Error {
    let message = format!("DB cluster snapshot {} {problem}", snapshot.name);
    Error::new("InvalidDBClusterSnapshotStateFault", message)
}

pub(super) fn describe(state: &State<'_>, snapshot: &Snapshot) -> Value {
    let is_missing = snapshot.is_missing && snapshot.status == Status::Available;
    json!({
        NAME: snapshot.name,
        "DBClusterSnapshotArn": state.arn(SNAPSHOT, &snapshot.name),
        "DBClusterIdentifier": snapshot.cluster,
        "DbClusterResourceId": clusters::resource_id(snapshot.cluster_id),
        "Status": if is_missing { json!("unavailable") } else { json!(snapshot.status) },
        "PercentProgress": if snapshot.status == Status::Available { 100 } else { 0 },
        "SnapshotType": "manual",
        "SnapshotCreateTime": snapshot.time.to_string(),
        "ClusterCreateTime": snapshot.cluster_created.map(|time| time.to_string()),
        "Engine": engines::name(&snapshot.engine),
        "EngineVersion": snapshot.engine.version,
        "EngineMode": "provisioned",
        "Port": snapshot.port,
        "MasterUsername": snapshot.master_user(),
        "AvailabilityZones": state.zones,
        "StorageEncrypted": state.is_encrypted,
        "TagList": tags::describe(&snapshot.tags),
    })
}

/// Checks that the cluster can get a snapshot of this name; returns its volume.
pub(super) fn check_new<'a>(
    state: &'a State<'_>,
    cluster: &DbCluster,
    name: &str,
) -> Result<&'a VolumeInfo> {
    state.require_backup("a snapshot")?;
    let is_taken = snapshots::matching(&state.snapshots, name)
        .iter()
        .any(|other| other.value.name == name || other.value.cluster == cluster.name);
    require(!is_taken, || SNAPSHOT.exists(name))?;
    let own = state.snapshots.iter().filter(|snapshot| !snapshot.value.has_plain_key());
    require(own.count() < SNAPSHOTS_MAX, || {
        Error::new(
            "SnapshotQuotaExceeded",
            format!("there may be at most {SNAPSHOTS_MAX} snapshots"),
        )
    })?;
    state.database_volume(cluster)
}

fn create(state: &State<'_>, params: &Params) -> Result<Value> {
    let (status, name) = (state.named_cluster(params)?, new_name(params, NAME)?);
    let volume = check_new(state, &status.cluster, &name)?.id;
    state.require_status(status, &["available", "backing-up", "stopped"])?;
    let mut snapshot =
        snapshots::new(&status.cluster, volume, &name, snapshots::new_backup_name(&name));
    let tags = tags::given(params)?;
    if !tags.is_empty() {
        snapshot.value.tags = tags;
    }
    snapshot.save(state.control)?;
    Ok(json!({ "DBClusterSnapshot": describe(state, &snapshot.value) }))
}

fn list(state: &State<'_>, params: &Params) -> Result<Value> {
    let chosen = match params.text(NAME) {
        Some(name) => std::slice::from_ref(state.snapshot(name)?),
        None => &state.snapshots,
    };
    let fields = ["DBClusterIdentifier", "DbClusterResourceId", "SnapshotType"];
    let all = chosen.iter().map(|snapshot| describe(state, &snapshot.value));
    LISTING.page(params, all.filter(|item| listing::matches(params, item, &fields)))
}

/// Attributes list the accounts that a snapshot is shared with, and there are none.
fn attributes(state: &State<'_>, params: &Params) -> Result<Value> {
    let name = &state.snapshot(params.required(NAME)?)?.value.name;
    Ok(
        json!({ "DBClusterSnapshotAttributesResult": { NAME: name, "DBClusterSnapshotAttributes": [] } }),
    )
}

fn delete(state: &State<'_>, params: &Params) -> Result<Value> {
    let given = params.required(NAME)?;
    let mut snapshot = state.snapshot(given)?.clone();
    // Repeating the deletion of the API's own snapshot must not take the command line's of the same name.
    require(given.contains('.') || snapshot.value.name.eq_ignore_ascii_case(given), || {
        SNAPSHOT.not_found(given)
    })?;
    for cluster in state.clusters.iter().map(|status| &status.cluster) {
        let Snapshot { volume, backup_name, .. } = &snapshot.value;
        require(!is_needed_by(&cluster.annotations, cluster.volume, *volume, backup_name), || {
            invalid_state(&snapshot.value, &format!("is in use by DB cluster {}", cluster.name))
        })?;
    }
    snapshot.value.status = Status::Deleting;
    snapshot.save(state.control)?;
    Ok(json!({ "DBClusterSnapshot": describe(state, &snapshot.value) }))
}
