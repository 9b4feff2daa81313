//! A host's part of the installation's domain: the CA for clients, and on the first three hosts a name server.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::ensure;
use registry::{Client, Domain};

use super::files::Writer;
use super::plan::{DNS_PORT, Host, Plan};
use crate::commands::agent::domain::publish;
use crate::commands::dns::authority::ServerCa;
use crate::commands::services::paths::{Paths, service_user};
use crate::output::progress::wait_for;

const CONTROL_ANSWERS_WITHIN: Duration = Duration::from_secs(60);

/// Refuses another domain than the one that the installation has.
pub(crate) fn check_same(known: Option<&Domain>, wanted: &Domain) -> anyhow::Result<()> {
    known.map_or(Ok(()), |domain| {
        ensure!(
            domain == wanted,
            "the installation has the domain {domain}, which cannot be changed"
        );
        Ok(())
    })
}

/// The domain of a new installation, or of one whose `init` is repeated.
pub(super) fn choose(paths: &Paths, wanted: Option<&Domain>) -> anyhow::Result<Option<ServerCa>> {
    if !paths.join_file().exists() {
        return wanted.cloned().map(ServerCa::create).transpose();
    }
    let known = Plan::read(&paths.join_file())?.server_ca;
    if let Some(wanted) = wanted {
        ensure!(
            known.is_some(),
            "the installation was set up without a domain; add it with `sixfold dns enable {wanted}`"
        );
        check_same(known.as_ref().map(|ca| &ca.domain), wanted)?;
    }
    Ok(known)
}

/// Refuses a host that cannot run its name server.
pub(crate) fn check_port(paths: &Paths, host: &Host) -> anyhow::Result<()> {
    if paths.config("dns").exists() {
        return Ok(());
    }
    dns::Server::bind(host.at(DNS_PORT)).map(drop)
}

/// Writes the files for the domain in the join file of a host that is set up. Returns whether it is a name server.
pub(crate) fn write_files(paths: &Paths, address: IpAddr) -> anyhow::Result<bool> {
    let plan = Plan::read(&paths.join_file())?;
    let Some(host) = plan.hosts.iter().find(|host| host.address == address) else {
        return plan.server_ca.iter().try_for_each(|ca| ca.save(&paths.tls)).map(|()| false);
    };
    Writer { paths, plan: &plan, host, user: service_user() }.domain().map(|()| true)
}

/// A join file from before `sixfold dns enable` takes the domain that this host has got since.
pub(super) fn keep(paths: &Paths, plan: &Plan) -> anyhow::Result<Plan> {
    let known = choose(paths, None)?;
    Ok(Plan { server_ca: plan.server_ca.clone().or(known), ..plan.clone() })
}

/// Checks that the name servers of these hosts answer, and that the control plane has the domain.
pub(crate) fn check_served(
    control: &Client,
    paths: &Paths,
    domain: &Domain,
    servers: &[Host],
) -> anyhow::Result<()> {
    servers.iter().try_for_each(|host| dns::check_server(host.at(DNS_PORT), domain))?;
    publish(control, &paths.tls)
}

/// Refuses a host that joined with a file from before `sixfold dns enable`: clients could not verify its instances.
pub(super) fn check_published(control: &Client, paths: &Paths) -> anyhow::Result<()> {
    wait_for(CONTROL_ANSWERS_WITHIN, || publish(control, &paths.tls).map(|()| None))
}

/// What an operator has to do for clients to use the names.
pub(crate) fn advice(domain: &Domain, servers: &[Host]) -> String {
    let addresses: Vec<_> = servers.iter().map(|host| host.address.to_string()).collect();
    format!(
        "{domain} is served by {}; delegate or forward it to them.\n`sixfold dns ca` prints the CA for sslmode=verify-full.",
        addresses.join(", ")
    )
}
