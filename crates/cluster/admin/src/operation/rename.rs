//! The rename of a cluster with its volumes.

use anyhow::{Context as _, bail};
use registry::{Client, ClusterPhase, ClusterUpdate, DbState, ObservedCluster, ProblemCode};

use super::conflicts::check_not_reserved;
use super::job::{Job, Pending};
use super::kind::{Kind, Retry, Step};
use crate::Progress;
use crate::front_end::FrontEnd;
use crate::records::operations::{Operation, Rename};
use crate::records::{imports, snapshots};
use crate::refusal::{Field, Reason};
use crate::volumes;

impl Kind for Rename {
    type Output = ();

    const NAME: &str = "rename";
    const TITLE: &str = "Rename";
    const STEPS: &[Step<Self>] = &[
        Step { name: "stop and rename the cluster", run: rename, retry: Retry::Limited },
        Step { name: "start it", run: start, retry: Retry::Limited },
        Step { name: "activate it", run: activate, retry: Retry::Limited },
    ];

    fn stored(self) -> Operation {
        Operation::Rename(self)
    }

    fn check(&self, front: &FrontEnd, name: &str, _: &dyn Progress) -> anyhow::Result<()> {
        front.check_new_name(&self.to, false)?;
        check_not_reserved(&front.control, &self.to)?;
        front.control.observe_cluster(name)?;
        let volume = volumes::find(&front.control, name)?;
        Field::Cluster.require(
            front.control.global_of(volume.id, None)?.is_none(),
            Reason::State,
            || format!("cluster {name} is a part of a global cluster, which rules out a rename"),
        )
    }

    fn is_committed(&self, _: &Client, _: &str, _: usize) -> anyhow::Result<bool> {
        Ok(true)
    }

    /// A rename that fails leaves the cluster running.
    fn finish(&self, _: &Job<'_>, _: bool) -> anyhow::Result<Vec<ClusterUpdate>> {
        Ok(vec![ClusterUpdate::Start])
    }
}

fn status(job: &Job<'_>) -> anyhow::Result<ObservedCluster> {
    job.cluster()?.context("the cluster has been deleted")
}

fn rename(request: &Rename, job: &Job<'_>, (): &mut ()) -> anyhow::Result<()> {
    let cluster = status(job)?.cluster;
    let is_stopped = cluster.phase == ClusterPhase::Stopped;
    if !is_stopped && cluster.name == request.to {
        return Ok(());
    }
    match job.control.set_cluster_name(cluster.id, &request.to) {
        // Every other refusal comes before this one, so a rename that must fail stops nothing.
        Err(error) if error.code() == Some(ProblemCode::NotReady) => {
            if !is_stopped {
                job.change(&cluster, vec![ClusterUpdate::Stop])?;
            }
            bail!(Pending("the instances to stop".to_owned()))
        }
        renamed => {
            renamed?;
            Ok(imports::rename(job.control, &cluster.name, &request.to)?)
        }
    }
}

fn start(request: &Rename, job: &Job<'_>, (): &mut ()) -> anyhow::Result<()> {
    let now = status(job)?;
    let starting = || Pending("the writer to start".to_owned());
    if now.cluster.phase == ClusterPhase::Stopped {
        job.change(&now.cluster, vec![ClusterUpdate::Start])?;
        bail!(starting());
    }
    for mut snapshot in snapshots::all(job.control)? {
        if snapshot.value.cluster_id == now.cluster.id && snapshot.value.cluster != request.to {
            snapshot.value.cluster.clone_from(&request.to);
            snapshot.save(job.control)?;
        }
    }
    let writer = now.instances.iter().find(|instance| instance.is_writer);
    match writer.or(now.instances.first()) {
        Some(writer) if writer.state == DbState::Failed => {
            bail!("the writer does not start: {}", writer.problem.as_deref().unwrap_or_default())
        }
        _ if matches!(now.state, DbState::Starting | DbState::Modifying) => bail!(starting()),
        _ => Ok(()),
    }
}

fn activate(request: &Rename, job: &Job<'_>, (): &mut ()) -> anyhow::Result<()> {
    if request.was_active && !status(job)?.instances.is_empty() {
        volumes::activate(job.control, &volumes::find(job.control, &request.to)?, job)?;
    }
    Ok(())
}
