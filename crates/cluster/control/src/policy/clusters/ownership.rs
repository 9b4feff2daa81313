//! Keeps other callers from changing what a Kubernetes resource decides (rule C120).

use registry::kubernetes::{self, OWNER};
use registry::{BACKUP_RETENTION, ClusterChange, DbCluster, Problem};

use super::validate::invalid;

/// The operator begins each request by restating or removing the owner. This prevents mistakes; it is no access
/// control, since only administrators may change a cluster at all.
pub(super) fn check(cluster: &DbCluster, changes: &[ClusterChange]) -> Result<(), Problem> {
    let is_owners = matches!(changes.first(), Some(ClusterChange::Annotate(edits)) if edits.contains_key(OWNER));
    let is_free = |change: &ClusterChange| match change {
        ClusterChange::Annotate(edits) => !edits.contains_key(BACKUP_RETENTION),
        ClusterChange::ModifyInstance { parameters, annotations, .. } => {
            parameters.is_none() && !annotations.contains_key(registry::sizes::WANTED)
        }
        ClusterChange::Reboot(_)
        | ClusterChange::PutEndpoint { .. }
        | ClusterChange::RemoveEndpoint(_)
        | ClusterChange::RequirePort(_) => true,
        _ => false,
    };
    match kubernetes::refusal(cluster) {
        Some(refusal) if !is_owners && !changes.iter().all(is_free) => Err(invalid(refusal)),
        _ => Ok(()),
    }
}
