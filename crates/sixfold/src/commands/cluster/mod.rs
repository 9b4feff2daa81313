//! `sixfold cluster`: creates and changes the clusters that host agents run, and waits for the effect.

pub(crate) mod args;
mod print;
mod settings;
mod waiting;

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use args::{ClusterCommand, PartArgs, Target};
use registry::{
    Client, ClusterChange, ClusterStatus, DbState, EndpointTarget, InstanceSpec, ProblemCode,
};

use crate::cli::ListArgs;
use crate::output::{print_result, say};

const POLL_EVERY: Duration = Duration::from_millis(50);
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// Longer than an agent's longest wait between two starts.
const RETRIED_WITHIN: Duration = Duration::from_secs(20);
const DONE_WITHIN: Duration = Duration::from_secs(600);

fn connect(args: &ListArgs) -> anyhow::Result<Client> {
    Ok(Client::new(&args.cluster.control_address()?))
}

fn warn_if_backup_is_off(args: &ListArgs) -> anyhow::Result<()> {
    if !args.json {
        args.cluster.warn_if_backup_is_off(&connect(args)?);
    }
    Ok(())
}

/// Runs a subcommand.
pub(crate) fn run(command: ClusterCommand) -> anyhow::Result<()> {
    match command {
        ClusterCommand::List(args) => print::clusters(&connect(&args)?.clusters()?, args.json),
        ClusterCommand::Hosts(args) => print::hosts(&connect(&args)?.hosts()?, args.json),
        ClusterCommand::Show(args) => {
            let control = connect(&args.list)?;
            print::cluster(&control, &control.cluster(&args.name)?, None, args.list.json)?;
            warn_if_backup_is_off(&args.list)
        }
        ClusterCommand::Create(args) => {
            settings::create(&connect(&args.target.of.list)?, &args)?;
            warn_if_backup_is_off(&args.target.of.list)
        }
        ClusterCommand::Modify(args) => settings::modify(&connect(&args.target.of.list)?, &args),
        ClusterCommand::Stop(target) => change(&target, ClusterChange::Stop, None),
        ClusterCommand::Start(target) => change(&target, ClusterChange::Start, None),
        ClusterCommand::Delete { target, keep_volume, .. } => {
            change(&target, ClusterChange::Delete { keep_volume }, None)
        }
        ClusterCommand::AddInstance { target, instance, az, tier } => {
            let name = match instance {
                Some(name) => name,
                None => free_names(&connect(&target.of.list)?, &target.of.name, 1)?.concat(),
            };
            let spec =
                InstanceSpec { name: name.clone(), zone: az, tier, ..InstanceSpec::default() };
            change(&target, ClusterChange::AddInstance(spec), Some(&name))
        }
        ClusterCommand::RemoveInstance(PartArgs { target, part }) => {
            change(&target, ClusterChange::RemoveInstance(part.clone()), Some(&part))
        }
        ClusterCommand::Reboot(PartArgs { target, part }) => {
            change(&target, ClusterChange::Reboot(part.clone()), Some(&part))
        }
        ClusterCommand::SetEndpoint { endpoint, members, exclude, replicas_only } => {
            let target = EndpointTarget::Custom { replicas_only, members, excluded: exclude };
            let (name, annotations) = (endpoint.part, std::collections::BTreeMap::new());
            change(&endpoint.target, ClusterChange::PutEndpoint { name, target, annotations }, None)
        }
        ClusterCommand::RemoveEndpoint(PartArgs { target, part }) => {
            change(&target, ClusterChange::RemoveEndpoint(part), None)
        }
    }
}

/// Unused instance names: the cluster's, with a number.
fn free_names(control: &Client, cluster: &str, count: usize) -> anyhow::Result<Vec<String>> {
    let (all, start) = (control.clusters()?, cluster.get(..59).unwrap_or(cluster));
    let names = (1..1000).map(|number| format!("{start}-{number}"));
    let is_free = |name: &String| all.iter().all(|other| other.cluster.instance(name).is_none());
    Ok(names.filter(is_free).take(count).collect())
}

fn change(target: &Target, change: ClusterChange, instance: Option<&str>) -> anyhow::Result<()> {
    let (control, name) = (connect(&target.of.list)?, &target.of.name);
    let status = control.change_cluster(name, vec![change])?;
    match wait(&control, target, status, instance)? {
        Some(status) => print::cluster(&control, &status, None, target.of.list.json),
        None if target.of.list.json => {
            print_result(&format!("{:#}", serde_json::json!({ "deleted": name })))
        }
        None => print_result(&format!("deleted cluster {name}")),
    }
}

/// Waits until nothing is under way in the cluster, or in one instance. `None` if the cluster is gone.
fn wait(
    control: &Client,
    target: &Target,
    mut status: ClusterStatus,
    only: Option<&str>,
) -> anyhow::Result<Option<ClusterStatus>> {
    let (name, id, begun) = (&target.of.name, status.cluster.id, Instant::now());
    let (mut reported, mut unreachable) = (begun, None);
    // The request may be the remedy for a failure, which shows only when the agent has tried again.
    let had_failed = pending(&status, only).is_err();
    let outstanding = |status: &ClusterStatus| match pending(status, only) {
        Err(error) if had_failed && begun.elapsed() < RETRIED_WITHIN => Ok(Some(error.to_string())),
        outcome => outcome,
    };
    while !target.no_wait
        && let Some(pending) = outstanding(&status)?
    {
        let is_late = begun.elapsed() >= DONE_WITHIN;
        if is_late || reported.elapsed() >= REPORT_EVERY {
            let reasons = match unreachable.take() {
                Some(error) => format!("\n  {error}"),
                None => waiting::lines(&status, &waiting::of(control, &status), "\n  "),
            };
            ensure!(!is_late, "{pending}; see `sixfold cluster show {name}`{reasons}");
            say(&format!("{pending} ({} s){reasons}", begun.elapsed().as_secs()));
            reported = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
        match control.cluster(name) {
            Ok(now) if now.cluster.id == id => (status, unreachable) = (now, None),
            Err(error) if error.is_temporary() => unreachable = Some(error),
            Err(error) if error.code() != Some(ProblemCode::NotFound) => return Err(error.into()),
            _ => return Ok(None),
        }
    }
    Ok(Some(status))
}

/// What is still under way; an error if it has failed.
fn pending(status: &ClusterStatus, only: Option<&str>) -> anyhow::Result<Option<String>> {
    let cluster = ("cluster", &status.cluster.name, status.state, &status.problem);
    // An instance that had failed before is none of this request's business.
    let instances = status.instances.iter().zip(&status.cluster.instances);
    let instances = instances.filter(|(it, record)| {
        record.transition.is_some() && only.is_none_or(|only| it.name == only)
    });
    let instances = instances.map(|(it, _)| ("instance", &it.name, it.state, &it.problem));
    for (kind, name, state, problem) in instances.chain(only.is_none().then_some(cluster)) {
        match state {
            DbState::Available | DbState::StorageFull | DbState::Stopped | DbState::Paused => {}
            DbState::Failed => bail!(
                "{kind} {name} has failed, and its agent keeps trying: {}",
                problem.as_deref().unwrap_or_default()
            ),
            state => return Ok(Some(format!("{kind} {name} is {}", state.as_str()))),
        }
    }
    Ok(None)
}
