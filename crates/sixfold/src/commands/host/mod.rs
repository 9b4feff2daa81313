//! `sixfold host`: the hosts of an installation, and the service through which commands reach each of them.
//!
//! Reading order: [`local`] (this host), [`report`] and [`service`] (what runs there as root), [`remote`] (its client),
//! [`lock`] and [`rolling`] (restarts across hosts), [`handover`] (moving writers), then the commands [`list`],
//! [`drain`], [`remove`] and [`instances`] (shutdown).

pub(crate) mod args;
pub(crate) mod checkup;
mod drain;
pub(crate) mod etcd;
pub(crate) mod handover;
pub(crate) mod instances;
mod list;
pub(crate) mod local;
pub(crate) mod lock;
pub(crate) mod remote;
mod remove;
pub(crate) mod report;
pub(crate) mod rolling;
pub(crate) mod secrets;
pub(crate) mod service;

use args::HostCommand;
use registry::Client;

use super::services::paths::Paths;
use crate::cli::ListArgs;

fn connect(args: &ListArgs) -> anyhow::Result<Client> {
    Ok(Client::new(&args.cluster.control_address()?))
}

/// Runs a subcommand.
pub(crate) fn run(command: &HostCommand) -> anyhow::Result<()> {
    match command {
        HostCommand::List(args) => list::print(&connect(args)?, None, args.json),
        HostCommand::Drain { host, force } => drain::drain(&connect(&host.list)?, host, *force),
        HostCommand::Undrain(host) => drain::undrain(&connect(&host.list)?, host),
        HostCommand::Remove { host, .. } => remove::run(&connect(&host.list)?, host),
        HostCommand::Run(args) => service::run(Paths::new(&args.root)?),
        HostCommand::Task => secrets::task::serve(),
        HostCommand::StartInstances(args) => instances::allow(&Paths::new(&args.root)?),
        HostCommand::StopInstances(args) => instances::stop(&Paths::new(&args.root)?),
    }
}
