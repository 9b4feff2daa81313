//! What a resource shows of its cluster.

use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use admin::clusters::Reasons;
use admin::declarations::{self, Effect};
use engine::login::Login;
use registry::{ActivationState, ClusterPhase, DbState, ObservedCluster};
use serde_json::{Value, json};

use super::instances::Instance;
use super::probe::Probe;
use super::workload::{SWITCHOVER, View};
use crate::api::{Condition, Kind, ObjectExt as _, Pod, refusal, text, waiting};
use crate::context::Context;
use crate::names::{COMPONENT, RECORD};

pub const UP_TO_DATE: &str = "UpToDate";
pub const STORAGE_FIRST: &str =
    "storage gets the new image first; `sixfold node wait` names any node that holds it up";
const CONNECT_WITHIN: Duration = Duration::from_millis(300);

pub struct Observed<'a> {
    pub context: &'a Context,
    pub view: &'a View<'a>,
    pub instances: &'a [Instance<'a>],
}

impl Observed<'_> {
    fn writer(&self) -> Option<&Instance<'_>> {
        self.instances.iter().find(|instance| instance.seen.is_writer)
    }

    pub fn fields(&self) -> Value {
        let cluster = &self.view.status.cluster;
        let ready = self.instances.iter().filter(|instance| instance.member().is_available).count();
        let member = |instance: &Instance<'_>| {
            let zone = instance
                .pod
                .as_ref()
                .and_then(|pod| pod.node_label(&self.context.config.topology_key));
            json!({ "pod": instance.pod_name, "role": instance.role, "state": instance.seen.state, "zone": zone.unwrap_or_default() })
        };
        json!({
            "identifier": cluster.name,
            "volume": cluster.volume.map(|id| id.to_string()),
            "engine": format!("{} {}", cluster.engine.profile().server, cluster.engine.version),
            "instances": self.instances.len(),
            "readyInstances": ready,
            "writer": self.writer().map(|writer| &writer.pod_name),
            "members": Value::from_iter(self.instances.iter().map(member)),
            "selector": format!("{RECORD}={},{COMPONENT}=instance", cluster.name),
        })
    }

    /// Whether the URI in its Secret works.
    pub fn ready(&self, probe: &mut Probe) -> Condition {
        let ObservedCluster { cluster, state, problem, .. } = self.view.status;
        let unreachable = self.check_services(&mut probe.is_reached).err();
        let problem = problem.clone().unwrap_or_default();
        match (state, self.writer()) {
            (DbState::Stopped, _) => waiting("Stopped", "spec.stopped is set"),
            (DbState::Stopping, _) => waiting("Stopping", "spec.stopped is set"),
            (DbState::Failed, _) => refusal("Failed", problem),
            (DbState::Stalled, _) => refusal("Stalled", problem),
            (DbState::StorageFull, _) => refusal("StorageFull", problem),
            _ if cluster.phase == ClusterPhase::Paused => unreachable
                .or(probe.failure())
                .unwrap_or(Condition::met("Paused", "it starts when a client connects")),
            (_, None) => waiting("Starting", "it has no writer yet"),
            (_, Some(writer)) if !writer.member().is_available => self.delay(writer, "Starting"),
            _ if cluster.master_applied < cluster.master_version => {
                waiting("Starting", "the password is being set")
            }
            (_, Some(writer)) => {
                unreachable.or_else(|| self.check_login(probe, writer).err()).unwrap_or(
                    Condition::met("Available", format!("{} accepts writes", writer.pod_name)),
                )
            }
        }
    }

    fn check_login(&self, probe: &mut Probe, writer: &Instance<'_>) -> Result<(), Condition> {
        let View { status, home, scope, .. } = self.view;
        let cluster = &status.cluster;
        let secret = scope.cached(Kind::Secret, &home.object("app"));
        let (secret, address) = secret
            .zip(self.address_of(&home.object("rw")))
            .ok_or_else(|| waiting("Starting", "its Secret or its Service is missing"))?;
        let [user, password, database] =
            ["username", "password", "dbname"].map(|key| secret.secret(key).unwrap_or_default());
        let login = Login { address, user, password, database };
        let report = writer.report.as_ref().ok();
        let applied = report.map(|report| (report.instance.pid, &report.parameters));
        let subject = json!([
            secret.metadata.resource_version,
            address,
            cluster.master_applied,
            writer.pod.as_ref().map(Pod::run),
            applied
        ]);
        let has_clients = |instance: &Instance<'_>| {
            instance.report.as_ref().is_ok_and(|report| report.instance.has_clients)
        };
        let may_repeat =
            cluster.auto_pause_seconds.is_none() || self.instances.iter().any(has_clients);
        probe.check(subject.to_string(), may_repeat, Instant::now(), || {
            admin::engines::of(&cluster.engine).log_in(&cluster.engine, &login)
        })
    }

    fn address_of(&self, service: &str) -> Option<SocketAddr> {
        let service = self.view.scope.cached(Kind::Service, service)?;
        Some(SocketAddr::new(
            text(&service.data["spec"]["clusterIP"]).parse().ok()?,
            self.view.status.cluster.port,
        ))
    }

    /// Connects only until that has worked, since a connection keeps the cluster from pausing.
    fn check_services(&self, is_reached: &mut bool) -> Result<(), Condition> {
        let View { status, home, .. } = self.view;
        if !self.routers().any(|router| router.is_ready()) {
            *is_reached = false;
            return Err(self
                .router_problem()
                .unwrap_or(waiting("Starting", "no router is ready yet")));
        }
        *is_reached |= status.cluster.phase == ClusterPhase::Paused;
        for name in ["rw", "ro"].map(|suffix| home.object(suffix)).iter().filter(|_| !*is_reached) {
            let connected = self
                .address_of(name)
                .and_then(|address| TcpStream::connect_timeout(&address, CONNECT_WITHIN).ok());
            connected.ok_or_else(|| {
                waiting(
                    "Starting",
                    format!("Service {name} does not accept the operator's connection yet"),
                )
            })?;
        }
        *is_reached = true;
        Ok(())
    }

    fn routers(&self) -> impl Iterator<Item = Pod> {
        let View { status, home, scope, .. } = self.view;
        scope
            .api
            .pods(&home.namespace, "router")
            .filter(|pod| pod.label(RECORD) == Some(&status.cluster.name))
    }

    fn router_problem(&self) -> Option<Condition> {
        let View { home, scope, .. } = self.view;
        let deployment =
            scope.api.cached(Kind::Deployment, &home.namespace, &home.object("router"))?;
        let rejection =
            deployment.condition("ReplicaFailure")["message"].as_str().map(str::to_owned);
        self.routers()
            .filter_map(|router| router.problem())
            .min()
            .or(rejection)
            .map(|problem| refusal("RouterFailed", problem))
    }

    /// Why an instance is not available.
    fn delay(&self, instance: &Instance<'_>, reason: &'static str) -> Condition {
        let name = &instance.pod_name;
        if let Some(problem) = &instance.seen.problem {
            return refusal(
                "InstanceFailed",
                format!("{name}: {}", problem.trim_start_matches(&format!("pod {name}: "))),
            );
        }
        let why = match &instance.report {
            _ if instance.seen.state == DbState::Deleting => "it is being removed".to_owned(),
            _ if instance.pod.as_ref().is_none_or(|pod| pod.address().is_none()) => {
                "its pod is not running yet".to_owned()
            }
            Err(why) => why.clone(),
            Ok(_) => {
                let reasons = Reasons::of_cluster(&self.context.control, self.view.status);
                reasons
                    .get(None)
                    .or(reasons.get(Some(&instance.record.name)))
                    .unwrap_or("it is starting")
                    .replace(" on host kubernetes", "")
            }
        };
        waiting(reason, format!("{name}: {why}"))
    }

    /// Whether all of the spec is in effect.
    pub fn reconciled(&self) -> Condition {
        let View { status, home, scope, resource, spec, .. } = self.view;
        let is_running = !matches!(status.state, DbState::Stopped | DbState::Paused);
        let late = self.instances.iter().filter(|instance| {
            is_running
                && (instance.seen.problem.is_some()
                    || instance.report.is_err()
                    || !instance.member().is_available)
        });
        if let Some(instance) = late.min_by_key(|instance| instance.seen.problem.is_none()) {
            return self.delay(instance, "Progressing");
        }
        let routers = scope.api.cached(Kind::Deployment, &home.namespace, &home.object("router"));
        let has_old_routers = routers.is_some_and(|routers| {
            let counts = &routers.data["status"];
            counts["observedGeneration"].as_i64() != routers.metadata.generation
                || ["replicas", "updatedReplicas", "readyReplicas"]
                    .iter()
                    .any(|count| counts[count] != routers.data["spec"]["replicas"])
        });
        let declared = declarations::effect(status);
        if let Effect::Failed(problems) = declared {
            return refusal("DeclarationFailed", problems);
        }
        let members = || self.instances.iter().map(Instance::member);
        let blocked_logins = admin::pooler::blocked_logins(&status.cluster);
        let pending = [
            (self.context.image() != self.context.config.image, STORAGE_FIRST),
            (members().any(|member| member.is_outdated), "pods are being replaced"),
            (
                members().any(|member| member.needs_reboot),
                "servers are being restarted for their parameters",
            ),
            (
                is_running
                    && resource.is_some_and(|resource| resource.annotation(SWITCHOVER).is_some()),
                "a switchover is requested",
            ),
            (
                is_running && status.state != DbState::Available,
                "the instances are applying a change",
            ),
            (
                !spec.stopped && self.instances.len() != spec.instances,
                "instances are being added or removed",
            ),
            (has_old_routers, "routers are starting"),
            (declared != Effect::InForce, "roles, databases and rules are being applied"),
            (
                is_running && spec.pooler.is_some() && !admin::pooler::is_ready(&status.cluster),
                blocked_logins.as_deref().unwrap_or("the pooler is starting"),
            ),
        ];
        match pending.into_iter().find(|(is_pending, _)| *is_pending) {
            Some((_, what)) => self.router_problem().unwrap_or(waiting("Progressing", what)),
            None => Condition::met(UP_TO_DATE, "the spec is in effect"),
        }
    }

    /// For a copy whose subscriptions and scheduled jobs are held.
    pub fn inactive(&self) -> Option<Condition> {
        let cluster = &self.view.status.cluster;
        let known = admin::volumes::activation(&self.context.control, cluster.volume?)
            .filter(|known| known.state != ActivationState::Checking)?;
        admin::volumes::notice(&known, &cluster.name).map(|notice| refusal("InactiveCopy", notice))
    }
}
