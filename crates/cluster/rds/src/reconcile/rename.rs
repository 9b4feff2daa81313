//! One step of a rename: stop the cluster, rename it with its volumes, start it, and activate it again.

use admin::volumes;
use anyhow::bail;
use registry::{Client, ClusterChange, ClusterPhase, DbCluster, DbState, ProblemCode};

use crate::model::snapshots;
use crate::standard::Log;

/// Returns whether the cluster serves under its new name.
pub(super) fn step(
    control: &Client,
    cluster: &DbCluster,
    to: &str,
    was_active: bool,
) -> anyhow::Result<bool> {
    let is_stopped = cluster.phase == ClusterPhase::Stopped;
    if is_stopped || cluster.name != to {
        // Every other refusal comes before this one, so a rename that must fail stops nothing.
        match control.rename_cluster(cluster.id, to) {
            Err(error) if error.code() != Some(ProblemCode::NotReady) => return Err(error.into()),
            Err(_) if is_stopped => return Ok(false),
            Err(_) => control.change_cluster_at(
                &cluster.name,
                Some(cluster.version),
                vec![ClusterChange::Stop],
            )?,
            Ok(_) => control.change_cluster(to, vec![ClusterChange::Start])?,
        };
        return Ok(false);
    }
    for mut snapshot in snapshots::all(control)? {
        if snapshot.value.cluster_id == cluster.id && snapshot.value.cluster != to {
            to.clone_into(&mut snapshot.value.cluster);
            snapshot.save(control)?;
        }
    }
    let now = control.cluster(to)?;
    let writer = now.instances.iter().find(|instance| instance.is_writer);
    match writer.or(now.instances.first()) {
        Some(writer) if writer.state == DbState::Failed => {
            bail!("the writer does not start: {}", writer.problem.as_deref().unwrap_or_default())
        }
        _ if matches!(now.state, DbState::Starting | DbState::Modifying) => Ok(false),
        Some(_) if was_active => {
            volumes::activate(control, &volumes::find_selected(control, to)?, &Log).map(|_| true)
        }
        _ => Ok(true),
    }
}
