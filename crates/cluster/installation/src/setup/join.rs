//! `sixfold join`: sets up another host of an installation, from the file that `sixfold init` wrote.

use std::path::Path;

use anyhow::{Context as _, ensure};
use tls::{Authority, probe};
use types::{Az, NodeId};

use super::options::SetupOptions;
use super::secrets;
use super::steps::{check, set_up};
use crate::host::paths::Paths;
use crate::host::plan::{self, CONTROL_PORT, ETCD_PEER_PORT, Host, Plan};

/// Sets up this host from a join file; `named` gives the name and zone of a host beyond the first three. Returns what
/// the operator does next, unless the services were not to be started.
pub fn join(
    file: &Path,
    named: Option<(NodeId, Az)>,
    options: &SetupOptions,
) -> anyhow::Result<Option<String>> {
    let mut plan = Plan::read(file)?;
    let host = match named.zip(options.address) {
        Some(((name, zone), address)) => further(&plan, Host { name, zone, address })?,
        None => plan::own(&plan.hosts, options.address)?,
    };
    let paths = check(options, &host, plan.hosts.contains(&host))?;
    check_current(&paths, &plan)?;
    secrets::adopt(&secrets::files(options, &paths), &mut plan)?;
    set_up(options, &paths, &plan, &host)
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

/// Refuses a join file whose CAs none of the first hosts uses. If none of them runs yet, there is nothing to compare.
fn check_current(paths: &Paths, plan: &Plan) -> anyhow::Result<()> {
    // Release 0.2.0 did not update a host's own join file when the CAs on its disk were replaced.
    let is_own = Plan::read(&paths.join_file()).is_ok_and(|known| known.ca == plan.ca);
    for (ca, dir, port) in
        [(&plan.ca, &paths.tls, CONTROL_PORT), (&plan.etcd_ca, &paths.etcd_tls(), ETCD_PEER_PORT)]
    {
        let ca = if is_own {
            Authority::open(dir)?.signer()?
        } else {
            ca.signer().context("the CA in the join file cannot be used")?
        };
        let mut stranger = None;
        let is_used = plan.hosts.iter().any(|host| {
            let Ok(found) = probe(host.at(port), &ca) else { return false };
            stranger.get_or_insert(host.address);
            found.uses
        });
        if let Some(address) = stranger {
            ensure!(
                is_used,
                "this join file is out of date or belongs to another installation: {address} uses \
                 other CAs, as it does after `sixfold cert rotate-ca`; copy /etc/sixfold/join.json \
                 from there again"
            );
        }
    }
    Ok(())
}
