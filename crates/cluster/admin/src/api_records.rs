//! What the RDS API keeps about snapshots: their records, and the unfinished operations that need one.

use registry::Parameters;
use serde_json::Value;
use types::VolumeId;

/// The folder of the RDS API's snapshot records in the control store.
pub const API_RECORDS: &str = "rds/snapshots/";
/// The annotation in which the RDS API keeps a cluster's unfinished operation, as JSON.
pub const API_OPERATION: &str = "operation";

/// Whether the cluster with these annotations and the volume `own` is being restored from the snapshot `key` of
/// `volume`, or is being deleted with that as its final snapshot.
#[must_use]
pub fn is_needed_by(
    annotations: &Parameters,
    own: Option<VolumeId>,
    volume: VolumeId,
    key: &str,
) -> bool {
    let operation = operation(annotations);
    let (restore, delete) = (&operation["restore"], &operation["delete"]);
    let source = restore["source"].as_str().and_then(|id| id.parse().ok());
    (source == Some(volume) && restore["point"]["snapshot"] == key)
        || (own == Some(volume) && delete["snapshot"][1] == key)
}

/// Whether the cluster with these annotations is being restored or backtracked to a moment of `volume`.
pub(crate) fn needs_moments_of(annotations: &Parameters, volume: VolumeId) -> bool {
    let operation = operation(annotations);
    [&operation["restore"], &operation["backtrack"]]
        .iter()
        .any(|work| work["source"] == volume.to_string() && work["point"]["snapshot"].is_null())
}

/// Refuses while a copy is being made from this volume's backup, or with `key` from that snapshot in it.
pub(crate) fn check_not_copied(
    control: &registry::Client,
    volume: VolumeId,
    key: Option<&str>,
) -> anyhow::Result<()> {
    for copy in control.documents(API_RECORDS)?.into_iter().map(|record| record.value) {
        let source = &copy["source"];
        let is_source = source["volume"] == volume.to_string()
            && key.is_none_or(|key| source["point"]["snapshot"] == key);
        anyhow::ensure!(
            !is_source || copy["status"] != "creating",
            "snapshot {} is being copied from it; try again afterwards",
            copy["name"]
        );
    }
    Ok(())
}

fn operation(annotations: &Parameters) -> Value {
    let note = annotations.get(API_OPERATION);
    note.and_then(|note| serde_json::from_str(note).ok()).unwrap_or_default()
}
