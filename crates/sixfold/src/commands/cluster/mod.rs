//! `sixfold cluster`: creates and changes the clusters that host agents run, and waits for the effect.

pub(crate) mod args;
mod changes;
mod declaration;
pub(crate) mod endpoints;
mod password;
mod print;
mod settings;

use admin::clusters::{self, InstanceChange, free_names};
use admin::request::Request;
use admin::{FrontEnd, Terminal};
use args::{ClusterCommand, EndpointArgs, InstanceArgs, Target};
use registry::sizes::{Size, class_of};
use registry::{
    Client, ClusterRecord, ClusterUpdate, EndpointTarget, InstanceDefinition, ObservedCluster,
};

use crate::cli::{ListArgs, delegated};
use crate::output::{print_either, print_result, say};

fn connect(args: &ListArgs) -> anyhow::Result<Client> {
    Ok(Client::new(&args.cluster.control_address()?))
}

fn warn_if_backup_is_off(args: &ListArgs) -> anyhow::Result<()> {
    if !args.json {
        args.cluster.warn_if_backup_is_off(&connect(args)?);
    }
    Ok(())
}

/// Reads the files that a command names, so that they can go with it to a host.
pub(crate) fn read_files(command: &ClusterCommand) -> anyhow::Result<()> {
    let settings = match command {
        ClusterCommand::Create(args) => &args.settings,
        ClusterCommand::Modify(args) => &args.settings,
        _ => return Ok(()),
    };
    settings.password_file.as_deref().map(password::read_password).transpose()?;
    settings.declare.as_deref().map(declaration::read).transpose().map(drop)
}

/// Runs a subcommand.
pub(crate) fn run(command: ClusterCommand) -> anyhow::Result<()> {
    match command {
        ClusterCommand::List(args) => {
            let all = connect(&args)?.observe_clusters()?.into_iter().map(clusters::with_failure);
            let is_shown = |status: &ObservedCluster| {
                delegated::scope().is_none_or(|scope| scope.covers_cluster(&status.cluster))
            };
            print::clusters(&Vec::from_iter(all.filter(is_shown)), args.json)
        }
        ClusterCommand::Hosts(args) => print::hosts(&connect(&args)?.hosts()?, args.json),
        ClusterCommand::Show(args) => {
            let control = connect(&args.list)?;
            let status = clusters::with_failure(control.observe_cluster(&args.name)?);
            print::cluster(&control, &status, None, args.list.json)?;
            if !args.list.json {
                print::moves(&status.cluster)?;
            }
            warn_if_backup_is_off(&args.list)
        }
        ClusterCommand::Create(args) => {
            settings::create(&connect(&args.target.of.list)?, &args)?;
            warn_if_backup_is_off(&args.target.of.list)
        }
        ClusterCommand::Modify(args) => settings::modify(&connect(&args.target.of.list)?, &args),
        ClusterCommand::Stop(target) => change(&target, ClusterUpdate::Stop, None),
        ClusterCommand::Start(target) => change(&target, ClusterUpdate::Start, None),
        ClusterCommand::Delete { target, delete_backup: true, .. } => delete_with_backup(&target),
        ClusterCommand::Delete { target, keep_volume, .. } => {
            let control = connect(&target.of.list)?;
            let left = clusters::delete(&control, &target.of.name, keep_volume, &Terminal)?;
            finish(&control, &target, left, None)?;
            if !keep_volume {
                say_backup_stays(&connect(&target.of.list)?, &target.of.list, &target.of.name);
            }
            Ok(())
        }
        ClusterCommand::AddInstance { target, instance, az, tier, class, set } => {
            let control = connect(&target.of.list)?;
            let cluster = control.observe_cluster(&target.of.name)?.cluster;
            let name = match instance {
                Some(name) => name,
                None => free_names(&control, &cluster.name, 1)?.concat(),
            };
            let parameters = clusters::checked_parameters(&cluster, &set, &Terminal)?;
            let others = cluster.instances;
            let class = class
                .as_deref()
                .or(others.first().filter(|first| Size::of(first).is_some()).map(class_of));
            let spec = InstanceDefinition {
                zone: az,
                tier,
                parameters,
                ..clusters::instance_spec(name.clone(), class)?
            };
            let request = Request { new_instances: vec![spec], ..Request::default() };
            let (status, _) =
                request.modify_latest(&FrontEnd::command(&control), &target.of.name, &Terminal)?;
            finish(&control, &target, Some(status), Some(&name))
        }
        ClusterCommand::ModifyInstance {
            instance: InstanceArgs { target, part },
            set,
            unset,
            class,
        } => {
            let (control, names) = (connect(&target.of.list)?, (&*target.of.name, &*part));
            let class = class.as_deref();
            let change =
                InstanceChange::request(&control, names, (&set, &unset), class, &Terminal)?;
            let status =
                if target.no_wait { change.status } else { change.wait(&control, &Terminal)? };
            let instance = instance_name(&status.cluster, &part);
            changes::announce(
                &target,
                &changes::instance_modified(&target, instance, &set, &unset, class),
            )?;
            print::cluster(&control, &status, None, target.of.list.json)
        }
        ClusterCommand::RemoveInstance(InstanceArgs { target, part }) => {
            change(&target, ClusterUpdate::RemoveInstance(part.clone()), Some(&part))
        }
        ClusterCommand::Reboot(InstanceArgs { target, part }) => reboot(&target, &part),
        ClusterCommand::SetEndpoint { endpoint, members, exclude, replicas_only } => {
            let target = EndpointTarget::Custom { replicas_only, members, excluded: exclude };
            let (name, options) = (endpoint.part, registry::EndpointEdits::default());
            change(&endpoint.target, ClusterUpdate::PutEndpoint { name, target, options }, None)
        }
        ClusterCommand::RemoveEndpoint(EndpointArgs { target, part }) => {
            change(&target, ClusterUpdate::RemoveEndpoint(part), None)
        }
    }
}

fn delete_with_backup(Target { of, .. }: &Target) -> anyhow::Result<()> {
    let (control, name) = (connect(&of.list)?, &of.name);
    of.list.cluster.prepare_for_backup()?;
    let deleted = clusters::delete_with_backup(&control, name, &Terminal)?;
    let json = serde_json::json!({ "deleted": name, "deleted_backups": deleted });
    print_either(of.list.json, &json, || {
        let lines = deleted.iter().map(ToString::to_string);
        [format!("deleted cluster {name}")].into_iter().chain(lines).collect::<Vec<_>>().join("\n")
    })
}

fn say_backup_stays(control: &Client, args: &ListArgs, name: &str) {
    if !args.json && control.backup().is_ok_and(|state| state.config.is_some()) {
        say(&format!(
            "its backup does not expire; delete it with `sixfold backup delete {name} --yes`"
        ));
    }
}

fn change(target: &Target, change: ClusterUpdate, instance: Option<&str>) -> anyhow::Result<()> {
    let (control, name) = (connect(&target.of.list)?, &target.of.name);
    let status = control.update_cluster(name, vec![change])?;
    finish(&control, target, Some(status), instance)
}

/// The name under which an instance is shown, whichever of its names was given.
fn instance_name<'a>(cluster: &'a ClusterRecord, given: &'a str) -> &'a str {
    cluster.instance(given).map_or(given, |instance| &instance.name)
}

fn reboot(target: &Target, instance: &str) -> anyhow::Result<()> {
    let (control, update) = (connect(&target.of.list)?, ClusterUpdate::Reboot(instance.to_owned()));
    // The request itself reports a cluster that cannot be read.
    if let Ok(before) = control.observe_cluster(&target.of.name) {
        warn_of_reboot_order(&before, instance);
    }
    let status = control.update_cluster(&target.of.name, vec![update])?;
    let status = settle(&control, target, Some(status), Some(instance))?;
    if let Some(status) = &status {
        let instance = instance_name(&status.cluster, instance);
        changes::announce(target, &changes::rebooted(target, instance))?;
    }
    show(&control, target, status)
}

/// It is no refusal, because the writer does go first when such a setting is lowered.
fn warn_of_reboot_order(status: &ObservedCluster, instance: &str) {
    let name = instance_name(&status.cluster, instance);
    let pending = || status.instances.iter().filter(|seen| seen.pending_reboot);
    let replicas = Vec::from_iter(pending().filter(|seen| !seen.is_writer).map(|seen| &*seen.name));
    if pending().any(|seen| seen.is_writer && seen.name == name) && !replicas.is_empty() {
        say(&format!(
            "warning: {name} is the writer, and these replicas also need a reboot: {}. Replicas should go first, unless you are lowering the class or a setting such as max_connections, because they may restart by themselves when the writer raises it. Reboot them afterwards in either case",
            replicas.join(", ")
        ));
    }
}

/// Waits for a request's effect, unless told not to, and prints the cluster. That is `None` once it is gone.
fn finish(
    control: &Client,
    target: &Target,
    status: Option<ObservedCluster>,
    only: Option<&str>,
) -> anyhow::Result<()> {
    show(control, target, settle(control, target, status, only)?)
}

fn settle(
    control: &Client,
    target: &Target,
    status: Option<ObservedCluster>,
    only: Option<&str>,
) -> anyhow::Result<Option<ObservedCluster>> {
    match status {
        Some(status) if !target.no_wait => {
            clusters::wait_until_settled(control, status, only, &Terminal)
        }
        status => Ok(status),
    }
}

fn show(control: &Client, target: &Target, status: Option<ObservedCluster>) -> anyhow::Result<()> {
    let name = &target.of.name;
    match status {
        Some(status) => print::cluster(control, &status, None, target.of.list.json),
        None if target.of.list.json => {
            print_result(&format!("{:#}", serde_json::json!({ "deleted": name })))
        }
        None => print_result(&format!("deleted cluster {name}")),
    }
}
