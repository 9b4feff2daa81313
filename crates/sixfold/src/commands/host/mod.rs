//! `sixfold host`: the hosts of an installation, and the service through which commands reach each of them.

pub(crate) mod args;

use args::HostCommand;
use installation::host::{Paths, perform_task};
use installation::host_service::run_host_service;
use installation::maintenance::{drain_host, list_hosts, remove_host, undrain_host};
use installation::services::{allow_instances, stop_instances};
use registry::Client;
use serde_json::json;

use crate::cli::ListArgs;
use crate::output::{print_result, row, table};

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
        HostCommand::Remove { host, .. } => {
            remove_host(&connect(&host.list)?, &host.name)?;
            print_removed(&host.name, host.list.json)
        }
        HostCommand::Run(args) => run_host_service(Paths::new(&args.root)?),
        HostCommand::Task => print_result(&perform_task()?),
        HostCommand::StartInstances(args) => allow_instances(&Paths::new(&args.root)?),
        HostCommand::StopInstances(args) => stop_instances(&Paths::new(&args.root)?),
    }
}

fn print_removed(name: &str, as_json: bool) -> anyhow::Result<()> {
    if as_json {
        return print_result(&format!("{:#}", json!({ "removed": name })));
    }
    print_result(&format!(
        "removed {name}. Its disks still hold data and the installation's secrets: erase them. If you \
         cannot, see \"A disk in other hands\" in docs/deploy/three-hosts.md"
    ))
}

/// Prints all hosts, or one.
fn print(control: &Client, only: Option<&str>, as_json: bool) -> anyhow::Result<()> {
    let hosts = list_hosts(control, only)?;
    if as_json {
        return print_result(&format!("{:#}", json!({ "hosts": hosts })));
    }
    let mut rows = vec![row(["host", "az", "address", "state", "version", "instances", "writers"])];
    rows.extend(hosts.iter().map(|host| {
        let pending = if host.pending_upgrade { " (upgrade pending)" } else { "" };
        let version = format!("{}{pending}", host.version.as_deref().unwrap_or("-"));
        let [instances, writers] =
            [&host.instances, &host.writers].map(|all| all.len().to_string());
        row([&host.name, &host.az, &host.address, host.state, &version, &instances, &writers])
    }));
    let mut out = String::new();
    table(&mut out, &rows);
    for host in &hosts {
        out.extend(host.problems.iter().map(|problem| format!("\n{}: {problem}", host.name)));
    }
    print_result(&out)
}
