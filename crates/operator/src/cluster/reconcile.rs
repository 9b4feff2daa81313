//! One pass over a cluster. It starts from the resource, the record and the objects as they are, so the operator may be
//! killed at any moment.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use registry::kubernetes::{self, Home};
use registry::{Assignment, ClusterPhase, ClusterStatus, DbState};
use serde::Deserialize as _;
use serde_json::Value;

use super::archiving::Archiving;
use super::owner::{self, Owner, Resource};
use super::spec::Spec;
use super::status::Observed;
use super::workload::{View, Workload};
use crate::api::{Condition, DeletionPolicy, Kind, Object, ObjectExt as _, StatusWriter, waiting};
use crate::context::Context;
use crate::host::{COPY_KEY, Reports};
use crate::names;
use crate::objects::{self, Objects};
use crate::workers::Reconciler;

/// While something is about to change, and otherwise.
const SOON: Duration = Duration::from_millis(150);
const LATER: Duration = Duration::from_secs(1);

/// Beside the copy of the record: the last spec that was accepted. Pods are made from it while the present one is refused.
const ACCEPTED_KEY: &str = "spec.json";

pub struct Cluster {
    context: Arc<Context>,
    name: String,
    owner: Owner,
    workload: Workload,
    status: StatusWriter,
    archiving: Archiving,
    is_reached: bool,
}

/// What a pass has found.
#[derive(Default)]
struct Findings {
    errors: Vec<anyhow::Error>,
    fields: Value,
    ready: Option<Condition>,
    reconciled: Option<Condition>,
    inactive: Option<Condition>,
    archiving: Option<Condition>,
}

impl Reconciler for Cluster {
    fn pass(&mut self) -> Result<Option<Duration>> {
        let mut resources = self.context.api.all(Kind::Cluster).into_iter();
        let resource = resources
            .find(|found| names::record(found.namespace_name(), found.name()) == self.name);
        let mut findings = Findings::default();
        let next = self.reconcile(resource.as_ref(), &mut findings).unwrap_or_else(|error| {
            findings.errors.push(error);
            Some(LATER)
        });
        if let Some(resource) = &resource {
            self.show(resource, &mut findings)?;
        }
        findings
            .errors
            .into_iter()
            .find(|error| Condition::of_error(error).is_warning)
            .map_or(Ok(next), Err)
    }
}

fn unavailable(why: impl std::fmt::Display) -> Condition {
    Condition { holds: None, ..waiting("ControlPlaneUnavailable", why.to_string()) }
}

impl Cluster {
    pub fn new(context: Arc<Context>, name: &str) -> Cluster {
        Cluster {
            name: name.to_owned(),
            owner: Owner::new(Arc::clone(&context), name),
            workload: Workload::new(Arc::clone(&context), name),
            context,
            status: StatusWriter::default(),
            archiving: Archiving::default(),
            is_reached: false,
        }
    }

    fn reconcile(
        &mut self,
        resource: Option<&Arc<Object>>,
        findings: &mut Findings,
    ) -> Result<Option<Duration>> {
        let (context, name) = (Arc::clone(&self.context), self.name.clone());
        if context.host.is_starting() {
            return Ok(Some(SOON));
        }
        let assigned = context.host.assignment(&name).map_err(unavailable)?;
        if context.image().is_empty() {
            return Ok(Some(SOON));
        }
        let mut status = owner::find(&context, &name).map_err(unavailable)?;
        // Nothing is done on the word of a store that may have forgotten something (rule K2).
        if status.as_ref().map(|status| version(&status.cluster))
            != assigned.as_ref().map(|(assigned, _)| version(&assigned.cluster))
        {
            return Ok(Some(SOON));
        }
        // A new leader shows instances as starting until it has heard from them.
        let mut instances = status.iter().flat_map(|status| &status.instances);
        if instances.any(|instance| instance.state == DbState::Starting)
            && context.control.health().is_ok_and(|health| health.is_new_leader)
        {
            return Ok(Some(SOON));
        }
        if resource.is_some() || status.is_none() {
            self.owner.run_operations(status.as_ref()).map_err(unavailable)?;
        }
        let objects = Objects::new(&context.api, Some(&name));
        let spec = resource
            .map(|resource| Spec::deserialize(&resource.data["spec"]))
            .transpose()?
            .unwrap_or_default();
        let live = resource.filter(|resource| !resource.is_deleted());
        let mut is_done = false;
        if let Some(object) = live {
            let scope = &objects.owned_by(Kind::Cluster, object).of_cluster(object.name());
            findings.errors.extend(
                self.owner
                    .sync(&objects, &Resource { object, spec: &spec, scope }, &mut status)
                    .err(),
            );
        } else {
            findings.ready = Some(waiting("Deleting", "the resource is being deleted"));
            let deleter = resource.filter(|_| spec.deletion_policy == DeletionPolicy::Delete);
            is_done = self.owner.let_go(&objects, deleter.map(Arc::as_ref), status.as_mut())?;
            if let Some(resource) = resource.filter(|_| is_done || deleter.is_none()) {
                DeletionPolicy::Retain.enforce(&context.api, Kind::Cluster, resource)?;
            }
        }
        let Some((status, (assignment, copy))) = status.zip(assigned) else {
            context.host.report(&name, Reports::new());
            return if is_done {
                objects.collect().map(|()| None)
            } else {
                Ok(Some(if findings.errors.is_empty() { SOON } else { LATER / 2 }))
            };
        };
        if version(&status.cluster) != version(&assignment.cluster) {
            return Ok(Some(SOON));
        }
        let given = live
            .filter(|_| findings.errors.is_empty())
            .map(|resource| resource.data["spec"].to_string());
        let (scope, secret) = (
            objects.owned_by(Kind::ConfigMap, &context.anchor),
            format!("sixfold-record-{}", status.cluster.id),
        );
        let accepted = given
            .or_else(|| scope.cached(Kind::Secret, &secret)?.secret(ACCEPTED_KEY))
            .unwrap_or_default();
        let spec = serde_json::from_str(&accepted).unwrap_or(spec);
        findings.errors.extend(
            scope
                .apply(
                    Kind::Secret,
                    &secret,
                    objects::secret([
                        (COPY_KEY, serde_json::to_string(&copy)?),
                        (ACCEPTED_KEY, accepted),
                    ]),
                )
                .err(),
        );
        self.run(
            &objects,
            live.map(|resource| (&**resource, &spec)),
            (&status, &assignment),
            findings,
        )?;
        if findings.errors.is_empty() {
            objects.collect()?;
        }
        let is_passing = |state| {
            matches!(
                state,
                DbState::Creating
                    | DbState::Starting
                    | DbState::Rebooting
                    | DbState::Modifying
                    | DbState::Stopping
                    | DbState::Deleting
            )
        };
        let is_starting = findings.ready.as_ref().is_some_and(|ready| ready.reason == "Starting");
        let is_busy = is_starting
            || is_passing(status.state)
            || status.instances.iter().any(|instance| is_passing(instance.state));
        Ok(Some(if is_busy { SOON } else { LATER }))
    }

    fn run(
        &mut self,
        objects: &Objects<'_>,
        resource: Option<(&Object, &Spec)>,
        (status, assignment): (&ClusterStatus, &Assignment),
        findings: &mut Findings,
    ) -> Result<()> {
        let (context, cluster) = (&*self.context, &status.cluster);
        let home = &Home::of(cluster)
            .context("the control plane does not know the installation's namespace yet")?;
        let is_owned = kubernetes::owner(cluster).is_some();
        let (resource, spec) =
            resource.filter(|(resource, _)| owner::owns(resource, cluster)).unzip();
        let is_unused = cluster.phase == ClusterPhase::Stopped && cluster.instances.is_empty();
        if resource.is_none() && (is_owned || is_unused) {
            // Its objects are collected, and none is created: their namespace may be going too.
            context
                .host
                .report(&cluster.name, super::instances::leaving(&context.api, home, status)?);
            return Ok(());
        }
        let scope = resource.map_or_else(
            || objects.owned_by(Kind::ConfigMap, &context.anchor),
            |resource| objects.owned_by(Kind::Cluster, resource),
        );
        let spec = &spec.cloned().unwrap_or_default();
        let view = &View { status, home, scope: &scope.of_cluster(&home.stem), resource, spec };
        let instances = &self.workload.run(view, assignment, &mut findings.errors);
        if resource.is_some() {
            let observed = Observed { context, view, instances };
            findings.fields = observed.fields();
            findings.ready = Some(observed.ready(&mut self.is_reached));
            findings.reconciled =
                self.owner.operation_condition().or_else(|| Some(observed.reconciled()));
            findings.inactive = observed.inactive();
            findings.archiving = self.archiving.condition(&context.control, cluster);
        }
        Ok(())
    }

    fn show(&mut self, resource: &Object, findings: &mut Findings) -> Result<()> {
        let error =
            findings.errors.iter().map(Condition::of_error).min_by_key(|cause| !cause.is_warning);
        let Some(ready) = findings.ready.take().or(error.clone()) else { return Ok(()) };
        let is_usable = ready.holds == Some(true) || ready.reason == "Stopped";
        let reconciled = findings
            .reconciled
            .take()
            .filter(|reconciled| is_usable || reconciled.holds != Some(true));
        let reconciled = error.or(reconciled).unwrap_or(ready.clone());
        let summary = if reconciled.is_warning || is_usable && reconciled.holds != Some(true) {
            &reconciled
        } else {
            findings
                .archiving
                .as_ref()
                .filter(|backup| is_usable && backup.is_warning)
                .unwrap_or(&ready)
        };
        findings.fields["state"] = summary.reason.into();
        findings.fields["message"] =
            input::abbreviate(&summary.message.replace('\n', " "), 600).to_string().into();

        let api = &self.context.api;
        let writers =
            self.status.last(resource)["writer"].as_str().zip(findings.fields["writer"].as_str());
        if let Some((old, new)) = writers.filter(|(old, new)| old != new) {
            api.event(
                Kind::Cluster,
                resource,
                "Normal",
                "WriterChanged",
                &format!("{new} is the writer in place of {old}"),
            );
        }
        let mut conditions = vec![("Ready", ready), ("Reconciled", reconciled)];
        conditions.extend(findings.archiving.take().map(|archiving| ("Archiving", archiving)));
        conditions.extend(findings.inactive.take().map(|inactive| ("Active", inactive)));
        self.status.write(api, (Kind::Cluster, resource), &findings.fields, &conditions)
    }
}

fn version(cluster: &registry::DbCluster) -> (u64, u64) {
    (cluster.id, cluster.version)
}
