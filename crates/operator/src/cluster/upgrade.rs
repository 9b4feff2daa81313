//! Translates a later `version` into `admin`'s operations: an upgrade in place, or the steps of a blue/green deployment. The API
//! server runs them. A step that has failed is tried again only for a new spec, since it may pause writes.

use std::time::{Duration, Instant};

use admin::clusters::installed_engines;
use admin::operation::{
    self, CreateGreen, Kind, Operation, RemoveGreen, SwitchToGreen, Upgrade, blue_green,
};
use admin::records::deployments::{self, Deployment, Green, Stage};
use admin::records::events;
use admin::refusal::{Reason, Refusal};
use admin::request::Request;
use admin::{FrontEnd, Log};
use anyhow::{Result, ensure};
use registry::blue_green::green_volume;
use registry::{
    Client, ClusterEdits, ClusterRecord, DISCARD_INHERITED, DbState, EngineVersion,
    ObservedCluster, Tags,
};

use super::spec::{Spec, UpgradeMethod, UpgradeSpec};
use crate::api::{Condition, Object, ObjectExt as _, invalid, refusal, waiting};
use crate::names;

/// Leaves room for an instance's number and `-green`.
const NAME_BYTES_MAX: usize = 53;
/// An operation's check runs the server's program.
const RECHECK_AFTER: Duration = Duration::from_secs(10);

/// The version that the spec asks to upgrade to. Refuses any other difference from the data's engine.
pub fn target(
    control: &Client,
    spec: &Spec,
    engine: &EngineVersion,
) -> Result<Option<EngineVersion>> {
    if spec.accepts(engine) {
        return Ok(None);
    }
    let wanted = EngineVersion::new(&engine.name, &spec.version()?.unwrap_or_default());
    let mismatch = |advice: &str| {
        invalid("engine or spec.version", format!("the data belongs to {engine}; {advice}"))
    };
    ensure!(
        spec.accepts(&wanted) && names::is_newer(&wanted.version, &engine.version),
        mismatch("name that, or leave the fields out")
    );
    ensure!(
        !engine.profile().needs_version && !wanted.profile().needs_version,
        mismatch(
            "MySQL cannot be upgraded, so name that version, and import the data into a new cluster"
        )
    );
    ensure!(
        installed_engines(control)?.contains(&wanted),
        mismatch(&format!("an upgrade needs an image that also has {wanted}"))
    );
    ensure!(spec.upgrade.is_some(), mismatch("to upgrade it, set spec.upgrade.method"));
    Ok(Some(wanted))
}

/// The last refusal of a step, with the generation that it is for.
#[derive(Default)]
pub struct LastRefusal(Option<(String, Condition, Instant)>);

pub struct Upgrader<'a> {
    pub front: &'a FrontEnd,
    pub resource: &'a Object,
    pub spec: &'a Spec,
    pub status: &'a mut ObservedCluster,
}

fn failed(why: Option<String>) -> Condition {
    let why = why.unwrap_or_else(|| "it was cancelled".to_owned());
    refusal("UpgradeFailed", format!("{why}. The next change of the spec tries again"))
}

impl Upgrader<'_> {
    /// Begins the next step. Returns what the resource shows while no operation runs.
    pub fn advance(mut self, LastRefusal(refused): &mut LastRefusal) -> Result<Option<Condition>> {
        let generation = names::generation(self.resource);
        refused.take_if(|(earlier, _, at)| *earlier != generation || at.elapsed() > RECHECK_AFTER);
        if let Some((_, condition, _)) = refused {
            return Ok(Some(condition.clone()));
        }
        self.step().or_else(|error| {
            let condition = match error.downcast::<Refusal>() {
                Ok(Refusal { reason: Reason::State, message, .. }) => {
                    refusal("UpgradeBlocked", message)
                }
                Ok(refusal) => invalid("upgrade", refusal),
                Err(error) => error.downcast()?,
            };
            *refused = Some((generation, condition.clone(), Instant::now()));
            Ok(Some(condition))
        })
    }

    fn step(&mut self) -> Result<Option<Condition>> {
        let control = &self.front.control;
        let cluster = self.status.cluster.clone();
        let wanted = target(control, self.spec, &cluster.engine)?.zip(self.spec.upgrade.as_ref());
        let running = Operation::of(&cluster);
        if wanted.is_none() && cluster.options.upgrade_attempt.is_none()
            || !matches!(running, None | Some(Operation::CreateGreen(_)))
        {
            return Ok(None);
        }
        let deployment =
            deployments::stored(control)?.into_iter().find(|known| known.cluster == cluster.name);
        match (deployment, wanted) {
            (Some(done), _) if done.blue_id != cluster.id => {
                match blue_green::forget(control, &done) {
                    Ok(true) => Ok(None),
                    Err(error) if !error.is::<Refusal>() => Err(error),
                    _ => Ok(Some(waiting(
                        "Upgrading",
                        "green has taken over; removing the replication",
                    ))),
                }
            }
            (Some(deployment), Some((to, how)))
                if deployment.green.engine == to && how.method == UpgradeMethod::BlueGreen =>
            {
                if running.is_some() {
                    Ok(None)
                } else {
                    self.follow(deployment, how)
                }
            }
            (Some(unwanted), _) => self.remove(&unwanted),
            (None, _) if running.is_some() => Ok(None),
            (None, Some(_)) if self.has_tried("begin") => {
                let mut all = events::of(control, &cluster.name)?.into_iter();
                let last =
                    all.rfind(|event| event.source == cluster.name && event.category == "failure");
                Ok(Some(failed(last.map(|event| event.message))))
            }
            (None, Some((to, how))) => self.begin(&cluster, to, how),
            (None, None) => self.record(None, None).map(|()| None),
        }
    }

    fn begin(
        &mut self,
        cluster: &ClusterRecord,
        to: EngineVersion,
        how: &UpgradeSpec,
    ) -> Result<Option<Condition>> {
        let is_settled =
            |state| matches!(state, DbState::Available | DbState::Paused | DbState::Stopped);
        let mut instances = self.status.instances.iter();
        if !is_settled(self.status.state)
            || instances.any(|instance| !is_settled(instance.state) || instance.pending_reboot)
        {
            return Ok(Some(waiting(
                "Progressing",
                "the upgrade begins when every instance is available",
            )));
        }
        let ignored = how.ignore.clone();
        if how.method == UpgradeMethod::InPlace {
            return self.submit(
                "begin",
                Upgrade { label: to.version.clone(), to, ignored, ..Upgrade::default() },
            );
        }
        ensure!(
            cluster.name.len() <= NAME_BYTES_MAX,
            invalid(
                "upgrade.method",
                format!(
                    "BlueGreen needs a status.identifier of at most {NAME_BYTES_MAX} characters; use InPlace"
                )
            )
        );
        let mut green = Green { engine: to, ignored, ..Green::default() };
        // Green would inherit them, and keep one that is later removed from the spec.
        let discarded = cluster.parameters.get(DISCARD_INHERITED);
        if discarded.is_none_or(|list| list != "*") && !cluster.parameters.is_empty() {
            let names = cluster
                .parameters
                .keys()
                .filter(|name| *name != DISCARD_INHERITED)
                .chain(discarded);
            green
                .set
                .insert(DISCARD_INHERITED.to_owned(), Vec::from_iter(names.cloned()).join(","));
        }
        self.submit(
            "begin",
            CreateGreen::new(&self.front.control, cluster, &cluster.name, green, Tags::new())?,
        )
    }

    fn follow(&mut self, deployment: Deployment, how: &UpgradeSpec) -> Result<Option<Condition>> {
        let green = deployment.copy.map(|copy| copy.volume);
        let found = self.front.control.volume_named(&green_volume(&deployment.cluster))?;
        match deployment.stage {
            Stage::Creating | Stage::Failed if self.has_tried("begin") => {
                Ok(Some(failed(deployment.problem)))
            }
            Stage::Creating | Stage::Failed => self.remove(&deployment),
            // It went with an earlier resource of this name.
            _ if found.map(|volume| volume.id) != green => self.remove(&deployment),
            _ if self.has_tried("switch") => Ok(Some(failed(deployment.problem))),
            _ if how.switchover => self.submit(
                "switch",
                SwitchToGreen {
                    deployment: deployment.id,
                    timeout_seconds: blue_green::TIMEOUT_DEFAULT.as_secs(),
                    is_reversible: false,
                },
            ),
            _ => {
                let name = self.resource.name();
                Ok(Some(Condition::met(
                    "GreenReady",
                    format!(
                        "try {} at the Service {name}-green, then set spec.upgrade.switchover",
                        deployment.green.engine
                    ),
                )))
            }
        }
    }

    fn remove(&mut self, deployment: &Deployment) -> Result<Option<Condition>> {
        self.submit("remove", RemoveGreen { deployment: deployment.id, keeps_green: false })
    }

    fn attempt(&self, step: &str) -> String {
        format!("{step} {}", names::generation(self.resource))
    }

    fn has_tried(&self, step: &str) -> bool {
        self.status.cluster.options.upgrade_attempt.clone() == Some(self.attempt(step))
    }

    fn submit<K: Kind>(&mut self, step: &str, kind: K) -> Result<Option<Condition>> {
        let checked = operation::check(self.front, &self.status.cluster.name, kind, &Log)?;
        self.record(Some(self.attempt(step)), Some(checked))?;
        Ok(Some(waiting("Operation", format!("{}: starting", K::NOUN))))
    }

    /// In one change, so that a restart neither repeats nor skips the operation.
    fn record(
        &mut self,
        attempt: Option<String>,
        operation: Option<operation::Checked>,
    ) -> Result<()> {
        let owner = self.status.cluster.options.owner.clone();
        let options = ClusterEdits::default().owner(owner).upgrade_attempt(attempt);
        *self.status = Request { options, operation, ..Request::default() }.modify(
            self.front,
            self.status,
            &Log,
        )?;
        Ok(())
    }
}
