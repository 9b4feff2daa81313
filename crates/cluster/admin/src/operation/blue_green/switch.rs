//! The switchover of a blue/green deployment.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;
use input::plural;
use migrate::logical::green::{Remains, Switchover, databases};
use registry::blue_green::twins;
use registry::kubernetes::Home;
use registry::{Client, ClusterPhase, ClusterRecord, Parameters};
use types::VolumeId;

use super::lookup::{cluster_of, has_switched, on_writers, read};
use super::waits::Waits;
use super::{dismantle, way_back};
use crate::Progress;
use crate::front_end::FrontEnd;
use crate::operation::conflicts::DETACH_STEP;
use crate::operation::job::{Job, Pending, TEXT_BYTES_MAX};
use crate::operation::kind::{Kind, Retry, Step};
use crate::records::deployments::{self, Deployment, Stage};
use crate::records::events::Source;
use crate::records::operations::{Operation, SwitchToGreen};
use crate::refusal::{Field, Reason};
use crate::volumes;

pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);
const TIMEOUT_SECONDS_MAX: u64 = 3600;

/// What the two clusters' records have against a switchover, each with its remedy.
pub(super) fn obstacles(
    deployment: &Deployment,
    blue: &ClusterRecord,
    green: &ClusterRecord,
) -> Vec<String> {
    let Deployment { cluster, green_name, blue_parameters: before, .. } = deployment;
    if blue.volume != Some(deployment.blue_volume) {
        return vec![format!("cluster {cluster} has got another volume; delete the deployment")];
    }
    let is_running = |cluster: &ClusterRecord| {
        cluster.phase == ClusterPhase::Running && !cluster.instances.is_empty()
    };
    if !is_running(blue) || !is_running(green) {
        return vec![format!("clusters {cluster} and {green_name} must both be running")];
    }
    let mut found = Vec::new();
    if green.instances.len() < blue.instances.len() {
        found.push(format!(
            "blue has {} and green {}; run `sixfold cluster add-instance {green_name}`",
            plural(blue.instances.len(), "instance"),
            green.instances.len()
        ));
    }
    if let Some(names) = not_followed(before, &blue.parameters, &green.parameters) {
        found.push(format!(
            "these parameters have changed on blue; give green the same with `sixfold cluster modify {green_name} --set NAME=VALUE`: {names}"
        ));
    }
    for (new, old) in twins(blue, green) {
        let before = deployment.instance_parameters.get(&old.name).cloned().unwrap_or_default();
        if let Some(names) = not_followed(&before, &old.parameters, &new.parameters) {
            found.push(format!(
                "these parameters have changed on {}; give green the same with `sixfold cluster modify-instance {green_name} {} --set NAME=VALUE`: {names}",
                old.name, new.name
            ));
        }
    }
    found
}

/// The parameters that have changed on blue, and that green has otherwise.
fn not_followed(before: &Parameters, blue: &Parameters, green: &Parameters) -> Option<String> {
    let mut names = BTreeSet::from_iter(before.keys().chain(blue.keys()).map(String::as_str));
    names.retain(|name| ![before.get(*name), green.get(*name)].contains(&blue.get(*name)));
    (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
}

impl Kind for SwitchToGreen {
    type Output = Waits;

    const NAME: &str = "blue_green_switchover";
    const NOUN: &str = "blue/green switchover";
    const TITLE: &str = "Blue/green switchover";
    const IS_BLUE_GREEN: bool = true;
    const STEPS: &[Step<Self>] = &[
        Step {
            name: "switch to green",
            run: |request, job, waits| waits.ride_out(switch(request, job)),
            retry: Retry::Never,
        },
        Step { name: DETACH_STEP, run: detach, retry: Retry::Always },
        // Nothing else would remove them, and they keep old blue's WAL.
        Step { name: "remove blue's slots", run: release, retry: Retry::Always },
        Step {
            name: "have blue follow green, if asked for",
            run: way_back::follow,
            retry: Retry::Limited,
        },
    ];

    fn stored(self) -> Operation {
        Operation::SwitchToGreen(self)
    }

    fn check(&self, front: &FrontEnd, name: &str, _: &dyn Progress) -> anyhow::Result<()> {
        let control = &front.control;
        Field::Cluster.require(
            (1..=TIMEOUT_SECONDS_MAX).contains(&self.timeout_seconds),
            Reason::Invalid,
            || format!("the timeout must be 1 to {TIMEOUT_SECONDS_MAX} seconds"),
        )?;
        let deployment = read(control, self.deployment)?;
        let refuse = |holds, why: String| Field::Cluster.require(holds, Reason::State, || why);
        let cluster = &deployment.cluster;
        let blue = control.observe_cluster(name)?.cluster;
        if has_switched(control, &deployment)? {
            // A command may take the place of one that was killed, or that has lost the control plane.
            let is_unfinished = deployment.stage != Stage::Switched
                || matches!(Operation::of(&blue), Some(Operation::SwitchToGreen(_)));
            // If the name has just moved, this would be recorded in green, beside the switchover that is recorded in blue.
            refuse(
                blue.id == deployment.blue_id,
                format!("cluster {cluster} has been switched over already"),
            )?;
            return refuse(
                is_unfinished
                    || self.is_reversible && way_back::unfinished(control, &deployment)?.is_some(),
                format!("cluster {cluster} has been switched over already"),
            );
        }
        refuse(
            matches!(deployment.stage, Stage::Available | Stage::SwitchoverFailed),
            format!("green is not ready; see `sixfold blue-green show {cluster}`"),
        )?;
        refuse(
            !self.is_reversible || Home::of(&blue).is_none(),
            format!("cluster {cluster} runs on Kubernetes, where a switchover has no way back"),
        )?;
        way_back::check_established(control, &deployment)?;
        let green = cluster_of(control, green_volume(&deployment)?)?.map(|status| status.cluster);
        let obstacles = obstacles(&deployment, &blue, &green.unwrap_or_default());
        refuse(obstacles.is_empty(), obstacles.join(". Also, "))
    }

    fn is_committed(&self, control: &Client, _: &str, _: usize) -> anyhow::Result<bool> {
        has_switched(control, &read(control, self.deployment)?)
    }

    fn can_run(&self, front: &FrontEnd) -> bool {
        front.context.is_some()
    }

    fn clean_up(&self, job: &Job<'_>, _: &Waits) -> anyhow::Result<()> {
        let (deployment, context) = (read(job.control, self.deployment)?, job.context()?);
        let replication = databases(&context, deployment.blue_volume, deployment.id);
        let switchover = Switchover::new(
            &context,
            &*replication,
            deployment.blue_volume,
            green_volume(&deployment)?,
            &deployment.cluster,
        );
        context.uninterrupted(|| switchover.resume_following())
    }
}

fn green_volume(deployment: &Deployment) -> anyhow::Result<VolumeId> {
    Ok(deployment.copy.context("the deployment has no clone")?.volume)
}

fn switch(request: &SwitchToGreen, job: &Job<'_>) -> anyhow::Result<()> {
    let (control, id, context) = (job.control, request.deployment, job.context()?);
    let deployment = read(control, id)?;
    if !has_switched(control, &deployment)? {
        let known = volumes::activation(control, deployment.blue_volume);
        let is_active = known.ok_or_else(|| Pending("blue's writer".to_owned()))?.is_active();
        deployments::update(control, id, |it| it.was_active = is_active)?;
    }
    let replication = databases(&context, deployment.blue_volume, id);
    deployment.proof.iter().for_each(|proof| replication.recall(proof.clone()));
    let remains = if request.is_reversible { Remains::WayBack } else { Remains::Nothing };
    let outcome = Switchover::new(
        &context,
        &*replication,
        deployment.blue_volume,
        green_volume(&deployment)?,
        &deployment.cluster,
    )
    .run(Duration::from_secs(request.timeout_seconds), remains);
    // Green has the name, so the remaining steps must run.
    let retry = |error: &dyn std::fmt::Display| Pending(format!("the control plane: {error}"));
    if outcome.is_ok() && deployment.stage != Stage::Switched {
        way_back::turn(control, &deployment).map_err(|error| retry(&error))?;
    }
    let recorded = deployments::update(control, id, |it| {
        it.proof = replication.proof();
        match &outcome {
            Ok(pause) => {
                (it.stage, it.problem) = (Stage::Switched, None);
                it.pause_ms = pause.map(|pause| pause.as_millis() as u64).or(it.pause_ms);
            }
            Err(_) if it.stage == Stage::Switched => {}
            Err(error) => {
                (it.stage, it.problem) = (
                    Stage::SwitchoverFailed,
                    Some(input::abbreviate(&format!("{error:#}"), TEXT_BYTES_MAX).into_owned()),
                )
            }
        }
    });
    if let Some(pause) = outcome? {
        let message = format!("Switched over to green; writes paused for {} ms", pause.as_millis());
        Source::cluster(&deployment.cluster).record(control, "notification", &message);
        job.say(&format!("switched over; writes paused for {} ms", pause.as_millis()));
    }
    recorded.map(drop).map_err(|error| retry(&error).into())
}

fn detach(request: &SwitchToGreen, job: &Job<'_>, _: &mut Waits) -> anyhow::Result<()> {
    let (deployment, context) =
        (read(job.control, request.deployment)?, super::lookup::context(job));
    let volume = green_volume(&deployment)?;
    let Some(green) = cluster_of(job.control, volume)? else { return Ok(()) };
    let replication = databases(&context, deployment.blue_volume, deployment.id);
    match deployments::get(job.control, deployment.way_back_id())?.map(|back| back.value.stage) {
        None => on_writers(job, &[volume], || replication.detach(volume, false))?,
        Some(Stage::Creating) => on_writers(job, &[volume], || replication.unsubscribe(volume))?,
        Some(_) => return Ok(()),
    }
    if deployment.was_active {
        volumes::activate(job.control, &volumes::find(job.control, &green.cluster.name)?, job)?;
    }
    Ok(())
}

fn release(request: &SwitchToGreen, job: &Job<'_>, _: &mut Waits) -> anyhow::Result<()> {
    let deployment = read(job.control, request.deployment)?;
    let Some(blue) = cluster_of(job.control, deployment.blue_volume)?.map(|status| status.cluster)
    else {
        return Ok(());
    };
    // The next step does it for an old blue that is to follow.
    if blue.phase != ClusterPhase::Running
        || blue.instances.is_empty()
        || blue.options.green_of.is_some()
    {
        return Ok(());
    }
    dismantle::release_blue(job, &deployment).with_context(|| {
        format!("green has taken over, but cluster {} still has its slots", blue.name)
    })
}
