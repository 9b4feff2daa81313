//! Changes one instance's class, or its own parameters, which override its cluster's.

use anyhow::{Context as _, bail, ensure};
use registry::sizes::{class_edits, class_of};
use registry::{
    Client, ClusterRecord, ClusterUpdate, InstanceEdits, ObservedCluster, Parameters,
    ParametersFailure, ProblemCode,
};

use super::wait::wait_until_settled;
use super::wait::{unconfirmed, wait_until};
use crate::Progress;
use crate::cluster_settings::{Unchecked, check_instances, check_other_regions, check_parameters};
use crate::request::CONFLICTS_MAX;

/// These parameters, if an instance of the cluster could start with them.
#[doc(hidden)]
pub fn checked_parameters(
    cluster: &ClusterRecord,
    given: &[(String, String)],
    progress: &dyn Progress,
) -> anyhow::Result<Parameters> {
    let all = given.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.clone()));
    let all: Parameters = all.collect();
    check_parameters(&cluster.engine, &all, Unchecked::Warn(progress))?;
    check_instances(&cluster.engine, &all, cluster.instances.len())?;
    Ok(all)
}

/// A change of one instance's parameters or class that is stored.
#[doc(hidden)]
#[derive(Debug)]
pub struct InstanceChange {
    /// The cluster.
    pub status: ObservedCluster,
    instance: String,
    set: Parameters,
    previous: Parameters,
    class: Option<String>,
}

fn replacement(
    instance: &str,
    parameters: Parameters,
    options: InstanceEdits,
) -> Vec<ClusterUpdate> {
    let (name, parameters) = (instance.to_owned(), Some(parameters));
    vec![ClusterUpdate::ModifyInstance { name, tier: None, parameters, options }]
}

impl InstanceChange {
    /// Checks the parameters and requests the change, without undoing what a parameter group changes meanwhile.
    pub fn request(
        control: &Client,
        (name, instance): (&str, &str),
        (set, unset): (&[(String, String)], &[String]),
        class: Option<&str>,
        progress: &dyn Progress,
    ) -> anyhow::Result<InstanceChange> {
        let edits = class.map(|class| class_edits(class, None)).transpose();
        let edits = edits.map_err(anyhow::Error::msg)?.unwrap_or_default();
        let cluster = control.observe_cluster(name)?.cluster;
        let set = checked_parameters(&cluster, set, progress)?;
        check_other_regions(control, &cluster, &set)?;
        for _ in 0..CONFLICTS_MAX {
            let cluster = control.observe_cluster(name)?.cluster;
            let record = cluster.instance(instance).with_context(|| {
                format!(
                    "cluster {name} has no instance {instance}; see `sixfold cluster show {name}`"
                )
            })?;
            let (previous, mut all) = (record.parameters.clone(), record.parameters.clone());
            for unset in unset {
                let count = all.len();
                all.retain(|own, _| !own.eq_ignore_ascii_case(unset));
                ensure!(
                    all.len() < count,
                    "instance {instance} has no parameter {unset} of its own; `sixfold cluster modify` removes the cluster's"
                );
            }
            all.extend(set.clone());
            let instance = record.name.clone();
            let changes = replacement(&instance, all, edits.clone());
            match control.update_cluster_at(name, Some(cluster.version), changes) {
                Err(error) if error.code() == Some(ProblemCode::Changed) => {}
                outcome => {
                    let class = class.map(str::to_ascii_lowercase);
                    return Ok(InstanceChange { status: outcome?, instance, set, previous, class });
                }
            }
        }
        bail!("cluster {name} keeps changing; try again")
    }

    /// Waits until the instance has the parameters in force, or needs a reboot for them. If its server refuses or
    /// overrides one, all of them are taken back. A new class stays.
    pub fn wait(
        self,
        control: &Client,
        progress: &dyn Progress,
    ) -> anyhow::Result<ObservedCluster> {
        let InstanceChange { status, instance, set, previous, class } = self;
        let own =
            |status: &ObservedCluster| Some(status.cluster.instance(&instance)?.parameters.clone());
        let stored = own(&status);
        let pending = |now: &ObservedCluster| Ok(unconfirmed(now, Some(&instance)));
        let status = wait_until(control, status, None, progress, &pending)?
            .context("the cluster has been deleted")?;
        let mut all = status.cluster.instances.iter().zip(&status.instances);
        let found = all.find(|(_, seen)| seen.name == instance);
        let (record, seen) =
            found.with_context(|| format!("instance {instance} has been removed"))?;
        let has_all =
            |all: &Parameters| set.keys().all(|name| all.get(name) == record.parameters.get(name));
        ensure!(
            stored.as_ref().is_none_or(has_all),
            "a later request has changed the parameters of instance {instance} again"
        );
        ensure!(
            class.as_ref().is_none_or(|class| class == class_of(record)),
            "a later request has changed the class of instance {instance} again"
        );
        let Some(problem) = seen.problem.as_deref() else { return Ok(status) };
        let failure = ParametersFailure::of_instance(record, seen, set.keys());
        if !failure.is_some_and(|failure| failure.affects(set.keys())) {
            progress.say(&format!("warning: instance {instance}: {problem}"));
            return Ok(status);
        }
        let (name, version) = (&status.cluster.name, Some(status.cluster.version));
        let undo = replacement(&instance, previous, InstanceEdits::default());
        let is_undone =
            own(&status) == stored && control.update_cluster_at(name, version, undo).is_ok();
        ensure!(
            is_undone,
            "instance {instance}: {problem}\nIt keeps the value; remove it with --unset"
        );
        wait_until_settled(control, control.observe_cluster(name)?, None, progress)?;
        let kept = class.map(|class| format!(", but its class is now {class}")).unwrap_or_default();
        bail!("instance {instance}: {problem}\nIts parameters are unchanged{kept}")
    }
}
