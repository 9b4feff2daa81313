//! The creation of a blue/green deployment.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use backup::Time;
use input::plural;
use migrate::logical::green::databases;
use registry::blue_green::green_volume;
use registry::kubernetes::{self, Home};
use registry::sizes::class_edits;
use registry::{
    Client, ClusterEdits, ClusterPhase, ClusterRecord, ClusterUpdate, DbState, NameSuffix,
    Parameters, Tags, WRITER_ENDPOINT,
};
use runtime::Age as _;

use super::lookup::{cluster_of, on_writers, read};
use super::waits::Waits;
use super::{dismantle, green_cluster};
use crate::Progress;
use crate::engines::BACKUP_HOOKS;
use crate::front_end::FrontEnd;
use crate::migration::{self, clones};
use crate::operation::job::{Job, Pending, TEXT_BYTES_MAX};
use crate::operation::kind::{Kind, Retry, Step};
use crate::operation::record::cluster_named;
use crate::operation::upgrade;
use crate::records::deployments::{self, Copy, Deployment, Green, Stage};
use crate::records::operations::{CreateGreen, Operation};
use crate::records::store::Stored;
use crate::refusal::{Field, Reason};
use crate::volumes::{self, lookup};

/// Of blue's WAL. A switchover waits for the rest.
const CAUGHT_UP_BYTES: u64 = 16 << 20;
const CONNECTED_WITHIN: Duration = Duration::from_secs(120);
/// How long the comparison waits for blue's open transactions.
const TRANSACTIONS_ENDED_WITHIN: Duration = Duration::from_secs(60);

impl CreateGreen {
    /// A deployment called `name`, of the cluster `blue`.
    pub fn new(
        control: &Client,
        blue: &ClusterRecord,
        name: &str,
        green: Green,
        tags: Tags,
    ) -> anyhow::Result<CreateGreen> {
        let clusters = control.observe_clusters()?;
        let volumes = control.volumes_in_brief()?;
        let green_name = green_cluster::free_name(&blue.name, |name| {
            clusters.iter().any(|status| status.cluster.name == name)
                || volumes.iter().any(|volume| volume.name == name)
        });
        let no_database = || {
            Field::Cluster
                .refuse(Reason::State, format!("cluster {} holds no database yet", blue.name))
        };
        let deployment = Deployment {
            id: registry::token(),
            name: name.to_owned(),
            created: Time::now(),
            tags,
            cluster: blue.name.clone(),
            blue_id: blue.id,
            blue_volume: blue.volume.ok_or_else(no_database)?,
            blue_parameters: blue.parameters.clone(),
            instance_parameters: instance_parameters(blue),
            green_name,
            green,
            copy: None,
            stage: Stage::Creating,
            problem: None,
            was_active: false,
            pause_ms: None,
            proof: None,
            reverses: None,
        };
        Ok(CreateGreen { deployment: Box::new(deployment) })
    }
}

pub(super) fn instance_parameters(blue: &ClusterRecord) -> BTreeMap<String, Parameters> {
    blue.instances
        .iter()
        .map(|instance| (instance.name.clone(), instance.parameters.clone()))
        .collect()
}

impl Green {
    /// Like blue, or of a later major version, with the options of this context.
    pub fn new(
        context: &migrate::Context,
        blue: &ClusterRecord,
        version: Option<&str>,
    ) -> anyhow::Result<Green> {
        let engine = version.map_or(Ok(blue.engine.clone()), |version| {
            migration::upgrade_target(&blue.engine, version)
        })?;
        Ok(Green { engine, ignored: upgrade::stored_checks(context), ..Green::default() })
    }
}

impl Kind for CreateGreen {
    type Output = Waits;

    const NAME: &str = "blue_green_create";
    const NOUN: &str = "blue/green creation";
    const TITLE: &str = "Blue/green creation";
    const IS_BLUE_GREEN: bool = true;
    // Its slots would keep blue's WAL (rule O46).
    const MUST_ROLL_BACK: bool = true;
    const STEPS: &[Step<Self>] = &[
        Step {
            name: "clone blue",
            run: |new, job, waits| waits.ride_out(clone(new, job)),
            retry: Retry::Never,
        },
        Step {
            name: "start green",
            run: |new, job, waits| waits.ride_out(start(new, job)),
            retry: Retry::Never,
        },
        Step {
            name: "subscribe green to blue",
            run: |new, job, waits| {
                waits.ride_out(current(new, job).and_then(|now| subscribe(&now, job)))
            },
            retry: Retry::Never,
        },
        Step {
            name: "wait until green has caught up",
            run: |new, job, waits| {
                let outcome = current(new, job).and_then(|now| catch_up(&now, job, waits));
                waits.ride_out(outcome)
            },
            retry: Retry::Never,
        },
    ];

    fn stored(self) -> Operation {
        Operation::CreateGreen(self)
    }

    fn check(&self, front: &FrontEnd, name: &str, progress: &dyn Progress) -> anyhow::Result<()> {
        let (control, wanted) = (&front.control, &self.deployment.green);
        let (clusters, status) = (control.observe_clusters()?, control.observe_cluster(name)?);
        let blue = &status.cluster;
        let refuse = |holds, why: &str| {
            Field::Cluster.require(holds, Reason::Incompatible, || format!("cluster {name} {why}"))
        };
        refuse(
            blue.engine.profile().has_blue_green,
            &format!(
                "runs {}, for which there are no blue/green deployments; use `sixfold volume upgrade`",
                blue.engine
            ),
        )?;
        front.check_may_change(blue)?;
        refuse(
            Home::of(blue).is_none() || kubernetes::owner(blue).is_some(),
            "runs on Kubernetes, where only a Cluster resource can have a blue/green deployment; use `sixfold volume upgrade`",
        )?;
        refuse(blue.options.green_of.is_none(), "is green itself; switch over first")?;
        let current = control.volume_with_engine(volumes::find(control, name)?.id)?;
        refuse(
            control.global_of(current.volume.id, None)?.is_none(),
            "belongs to a global database, which rules out a blue/green deployment; detach it with `sixfold global remove-region`",
        )?;
        let is_in_the_way =
            |other: &Deployment| other.blue_id == blue.id && other.stage != Stage::Switched;
        Field::Cluster.require(!super::lookup::all(control, &clusters)?.iter().any(is_in_the_way), Reason::State, || {
            format!("cluster {name} has a blue/green deployment already; see `sixfold blue-green show {name}`")
        })?;
        // Its deletion goes by the volume's name, which the new one will have.
        let has_green =
            clusters.iter().any(|other| other.cluster.options.green_of.as_deref() == Some(name));
        Field::Cluster.require(!has_green, Reason::State, || {
            format!("the last green cluster of {name} is still being deleted; try again shortly")
        })?;
        let is_served = blue.phase == ClusterPhase::Running
            && volumes::has_ready_writer(control, &current.volume);
        Field::Cluster.require(is_served, Reason::State, || {
            format!("cluster {name} needs a running writer, and is {}", status.state.as_str())
        })?;
        if wanted.engine != blue.engine {
            migration::check_version(&current, &wanted.engine)?;
            Field::Version.require(
                crate::cluster_settings::installed_engines(control)?.contains(&wanted.engine),
                Reason::Incompatible,
                || format!("no host has {}; install it, and restart the agents", wanted.engine),
            )?;
        }
        if let Some(class) = &wanted.class {
            class_edits(class, None).map_err(|why| Field::Cluster.refuse(Reason::Invalid, why))?;
        }
        green_cluster::check_parameters(front, &self.deployment, blue, progress)
    }

    fn is_committed(&self, control: &Client, _: &str, _: usize) -> anyhow::Result<bool> {
        Ok(deployments::get(control, self.deployment.id)?
            .is_some_and(|stored| stored.value.stage == Stage::Available))
    }

    fn can_run(&self, front: &FrontEnd) -> bool {
        front.context.is_some()
    }

    fn clean_up(&self, job: &Job<'_>, _: &Self::Output) -> anyhow::Result<()> {
        take_back(self, job, "the creation was cancelled", true)
    }

    fn roll_back(&self, job: &Job<'_>, cause: &str) -> anyhow::Result<()> {
        take_back(self, job, cause, job.is_own)
    }
}

/// Removes green and blue's slots. The deployment stays, as failed, unless that has succeeded and `forgets`.
fn take_back(new: &CreateGreen, job: &Job<'_>, why: &str, forgets: bool) -> anyhow::Result<()> {
    let problem = input::abbreviate(why, TEXT_BYTES_MAX).into_owned();
    let failed = deployments::update(job.control, new.deployment.id, |it| {
        (it.stage, it.problem) = (Stage::Failed, Some(problem.clone()))
    })?;
    let Some(failed) = failed else { return Ok(()) };
    dismantle::delete_green(job, &failed)?;
    dismantle::release_blue(job, &failed)?;
    if forgets {
        deployments::remove(job.control, failed.id)?;
    }
    Ok(())
}

/// Fails if an earlier attempt has given up.
fn current(new: &CreateGreen, job: &Job<'_>) -> anyhow::Result<Deployment> {
    let deployment = read(job.control, new.deployment.id)?;
    ensure!(deployment.stage != Stage::Failed, "{}", deployment.problem.unwrap_or_default());
    Ok(deployment)
}

fn copy_of(deployment: &Deployment) -> anyhow::Result<Copy> {
    deployment.copy.context("the deployment has lost its clone")
}

fn clone(new: &CreateGreen, job: &Job<'_>) -> anyhow::Result<()> {
    let (control, id) = (job.control, new.deployment.id);
    if deployments::get(control, id)?.is_none() {
        Stored::new(deployments::key(id), Deployment::clone(&new.deployment)).save(control)?;
    }
    let Deployment { copy: None, blue_volume, cluster, green, .. } = current(new, job)? else {
        return Ok(());
    };
    let mut context = job.context()?;
    context.ignored = upgrade::checks(&green.ignored);
    let replication = databases(&context, blue_volume, id);
    let subscriptions = on_writers(job, &[blue_volume], || {
        let count = replication.check()?;
        replication.publish().map(|()| count)
    })?;
    let (blue, name) = (control.volume_with_engine(blue_volume)?, green_volume(&cluster));
    let simulated = job
        .front
        .overrides
        .as_ref()
        .and_then(|overrides| overrides.clone_for_green(control, &blue.volume, &name));
    let (volume, position) = if let Some(made) = simulated {
        made?
    } else if green.engine == blue.engine {
        let hooks = (&blue.engine, BACKUP_HOOKS.restored_page);
        clones::clone(&context, &blue.volume, Some(NameSuffix::Green), hooks, job)
            .map(|made| (made.volume, made.end))?
    } else {
        lookup(control, &name)?.map_or(Ok(()), |left| context.discard(left.id).map(drop))?;
        migrate::upgrade::clone(&context, &cluster, green.engine.version.parse()?, &name)?
    };
    deployments::update(control, id, |it| {
        it.copy = Some(Copy { volume: volume.id, position, subscriptions })
    })?;
    Ok(())
}

fn start(new: &CreateGreen, job: &Job<'_>) -> anyhow::Result<()> {
    let deployment = current(new, job)?;
    let blue = job.cluster()?.context("blue has been deleted")?;
    let found = cluster_named(job.control, &deployment.green_name)?;
    let green = found.map_or_else(|| green_cluster::create(job, &deployment, &blue.cluster), Ok)?;
    ensure!(
        green.cluster.options.green_of.as_deref() == Some(&deployment.cluster),
        "another cluster has taken the name {}",
        deployment.green_name
    );
    if green.instances.is_empty() {
        job.change(&green.cluster, green_cluster::instances(job.control, &deployment, &blue)?)?;
    }
    if let Some(failed) = green.instances.iter().find(|instance| instance.state == DbState::Failed)
    {
        bail!(
            "instance {} does not start: {}",
            failed.name,
            failed.problem.as_deref().unwrap_or_default()
        );
    }
    let is_ready = green
        .instances
        .iter()
        .any(|instance| instance.is_writer && instance.state == DbState::Available);
    ensure!(is_ready, Pending(format!("the writer of cluster {} to start", deployment.green_name)));
    Ok(())
}

pub(super) fn subscribe(deployment: &Deployment, job: &Job<'_>) -> anyhow::Result<()> {
    let (context, Copy { volume, position, .. }) = (job.context()?, copy_of(deployment)?);
    let blue =
        cluster_of(job.control, deployment.blue_volume)?.context("blue has been deleted")?.cluster;
    let endpoint = blue.endpoint(WRITER_ENDPOINT).context("blue has no writer endpoint")?;
    let addresses = match Home::of(&blue) {
        Some(home) => vec![(home.dns_name(&home.service(endpoint)), blue.port)],
        None => endpoint
            .listeners
            .iter()
            .map(|listener| (listener.address.ip().to_string(), listener.address.port()))
            .collect(),
    };
    let replication = databases(&context, deployment.blue_volume, deployment.id);
    on_writers(job, &[deployment.blue_volume, volume], || {
        replication.subscribe(volume, position, &addresses)
    })?;
    if deployment.green.engine == blue.engine || deployment.reverses.is_some() {
        return Ok(());
    }
    on_writers(job, &[volume], || replication.analyze(volume))
}

pub(super) fn catch_up(
    deployment: &Deployment,
    job: &Job<'_>,
    waits: &mut Waits,
) -> anyhow::Result<()> {
    let (context, since) = (job.context()?, &mut waits.disconnected_since);
    let volume = copy_of(deployment)?.volume;
    let green = cluster_of(job.control, volume)?.context("green has been deleted")?;
    if green.cluster.options.closed {
        job.change(
            &green.cluster,
            vec![ClusterUpdate::Options(ClusterEdits::default().closed(false))],
        )?;
    }
    let replication = databases(&context, deployment.blue_volume, deployment.id);
    let health =
        on_writers(job, &[deployment.blue_volume, volume], || replication.health(volume, false))?;
    *since = (!health.is_streaming).then(|| since.unwrap_or_else(runtime::now));
    if let Some(since) = since {
        ensure!(
            since.age() < CONNECTED_WITHIN,
            "green cannot follow blue; applying a change has failed {}, as after DDL on blue",
            plural(health.failures, "time")
        );
        bail!(Pending("green to connect to blue".to_owned()));
    }
    let behind = || {
        Pending(format!("green, which is {} of WAL behind", input::size::format(health.lag_bytes)))
    };
    ensure!(health.lag_bytes <= CAUGHT_UP_BYTES, behind());
    if let Some(late) =
        green.instances.iter().find(|it| matches!(it.state, DbState::Creating | DbState::Starting))
    {
        bail!(Pending(format!("instance {} to start", late.name)));
    }
    // The switchover compares again if it has to, so green is of use without this.
    if let Err(error) = replication.compare(volume, runtime::now() + TRANSACTIONS_ENDED_WITHIN) {
        ensure!(!job.is_cancelled(), error);
        job.warn(&format!("green has not been compared with blue yet: {error:#}"));
    }
    deployments::update(job.control, deployment.id, |it| {
        (it.stage, it.problem, it.proof) = (Stage::Available, None, replication.proof())
    })?;
    Ok(())
}
