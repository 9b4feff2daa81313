//! `sixfold host`: the hosts of an installation, and the service through which commands reach each of them.

pub(crate) mod args;

use args::{DiskArgs, HostCommand};
use installation::host::{Paths, perform_task};
use installation::host_service::run_host_service;
use installation::maintenance::{
    Removal, Removed, add_disk, drain_host, invite_host, list_hosts, release_disk, remove_disk,
    retire_host, undrain_host,
};
use installation::services::{allow_instances, stop_instances};
use installation::setup::set_address;
use registry::Client;
use serde_json::json;

use crate::cli::ListArgs;
use crate::output::{print_either, print_result, row, table};

fn connect(args: &ListArgs) -> anyhow::Result<Client> {
    Ok(Client::new(&args.cluster.control_address()?))
}

/// Runs a subcommand.
pub(crate) fn run(command: &HostCommand) -> anyhow::Result<()> {
    match command {
        HostCommand::List(args) => print(&connect(args)?, None, args.json),
        HostCommand::Drain { host, force } => {
            let control = connect(&host.list)?;
            drain_host(&control, &host.name, *force)?;
            print(&control, Some(&host.name), host.list.json)
        }
        HostCommand::Undrain(host) => {
            let control = connect(&host.list)?;
            undrain_host(&control, &host.name)?;
            print(&control, Some(&host.name), host.list.json)
        }
        HostCommand::Invite { name, az, address, valid_for, root } => print_result(&invite_host(
            &Paths::new(&root.root)?,
            (*name, *az, *address),
            *valid_for,
        )?),
        HostCommand::Remove { host, successor, erased, .. } => {
            let removal = Removal { successor: successor.as_deref(), is_erased: *erased };
            print_removed(
                &host.name,
                &retire_host(&connect(&host.list)?, &host.name, &removal)?,
                host.list.json,
            )
        }
        HostCommand::SetAddress { address, root } => {
            let next = set_address(&Paths::new(&root.root)?, *address)?;
            print_result(&format!("this host is at {address} now\n{}", next.unwrap_or_default()))
        }
        HostCommand::AddDisk(DiskArgs { node, list }) => {
            add_disk(&connect(list)?, *node)?;
            print_either(list.json, &json!({ "added": node.as_str() }), || {
                format!("{node} is in service")
            })
        }
        HostCommand::ReplaceDisk(DiskArgs { node, list }) => {
            release_disk(&connect(list)?, *node)?;
            print_either(list.json, &json!({ "stopped": node.as_str() }), || {
                format!(
                    "{node} has stopped; mount the new disk in its place, and run `sixfold host add-disk {node}`"
                )
            })
        }
        HostCommand::RemoveDisk(DiskArgs { node, list }) => {
            remove_disk(&connect(list)?, *node)?;
            print_either(list.json, &json!({ "removed": node.as_str() }), || {
                format!("removed {node}; its disk still holds data, so erase it")
            })
        }
        HostCommand::Command => anyhow::bail!("only the host service runs this command"),
        HostCommand::Run(args) => run_host_service(Paths::new(&args.root)?),
        HostCommand::Task => print_result(&perform_task()?),
        HostCommand::StartInstances(args) => allow_instances(&Paths::new(&args.root)?),
        HostCommand::StopInstances(args) => stop_instances(&Paths::new(&args.root)?),
    }
}

fn print_removed(name: &str, removed: &Removed, as_json: bool) -> anyhow::Result<()> {
    let exposed = Vec::from_iter(removed.exposed.iter().map(|(kind, ..)| kind));
    print_either(
        as_json,
        &json!({ "removed": name, "exposed": exposed, "name_servers": removed.name_servers }),
        || {
            if removed.exposed.is_empty() {
                return format!("removed {name}");
            }
            let steps = (1..)
                .zip(&removed.exposed)
                .map(|(number, (_, secret, how))| format!("  {number}. {secret}: {how}\n"));
            format!(
                "removed {name}. Its disks still hold data and the installation's secrets: erase them, \
             and run `sixfold host remove {name} --yes --erased`. If you cannot, replace\n{}`sixfold doctor` lists those that are left.",
                String::from_iter(steps)
            )
        },
    )
}

/// Prints all hosts, or one.
fn print(control: &Client, only: Option<&str>, as_json: bool) -> anyhow::Result<()> {
    let hosts = list_hosts(control, only)?;
    if as_json {
        return print_result(&format!("{:#}", json!({ "hosts": hosts })));
    }
    let mut rows =
        vec![row(["host", "az", "address", "state", "version", "instances", "writers", "control"])];
    rows.extend(hosts.iter().map(|host| {
        let [instances, writers] =
            [&host.instances, &host.writers].map(|all| all.len().to_string());
        row([
            &host.name,
            &host.az,
            &host.address,
            host.state,
            &host.version_text,
            &instances,
            &writers,
            if host.is_control_host { "yes" } else { "-" },
        ])
    }));
    let mut out = String::new();
    table(&mut out, &rows);
    for host in &hosts {
        out.extend(host.problems.iter().map(|problem| format!("\n{}: {problem}", host.name)));
    }
    print_result(&out)
}
