//! `sixfold join`: sets up another host of an installation, from the file that `sixfold init` wrote.

pub(crate) mod args;

use anyhow::ensure;
use args::JoinArgs;
use types::NodeId;

use super::init::plan::{self, Host, Plan};
use super::init::{cas, check, secrets, set_up};

/// Sets up this host.
pub(crate) fn run(args: &JoinArgs) -> anyhow::Result<()> {
    let mut plan = Plan::read(&args.file)?;
    let host = match (args.name, args.az, args.setup.address) {
        (Some(name), Some(zone), Some(address)) => further(&plan, Host { name, zone, address })?,
        _ => plan::own(&plan.hosts, args.setup.address)?,
    };
    let paths = check(&args.setup, &host, plan.hosts.contains(&host))?;
    cas::check_current(&paths, &plan)?;
    secrets::adopt(&secrets::files(&args.setup, &paths), &mut plan)?;
    set_up(&args.setup, &paths, &plan, &host)
}

/// Checks a host beyond the first three.
fn further(plan: &Plan, host: Host) -> anyhow::Result<Host> {
    ensure!(
        registry::is_resource_name(host.name.as_str())
            && host.nodes().iter().all(|node| node.parse::<NodeId>().is_ok()),
        "a host's name has at most 13 characters, and does not start with a hyphen"
    );
    ensure!(
        plan.hosts
            .iter()
            .all(|it| *it == host || it.name != host.name && it.address != host.address),
        "one of the first three hosts has this name or address; choose another"
    );
    let zones: Vec<_> = plan.hosts.iter().map(|first| first.zone.as_str()).collect();
    ensure!(zones.contains(&host.zone.as_str()), "--az must be one of {}", zones.join(", "));
    Ok(host)
}
