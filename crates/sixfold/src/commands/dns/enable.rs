//! `sixfold dns enable`: gives every host the domain and its CA, through the host service.
//!
//! A repetition takes the CA from a host that has it, so an installation never gets two.

use std::time::Duration;

use anyhow::Context as _;
use registry::{Client, Domain};

use super::authority::ServerCa;
use crate::cli::security::act_as_given;
use crate::commands::host::local::LocalHost;
use crate::commands::host::lock::Lock;
use crate::commands::host::remote::RemoteHost;
use crate::commands::init::domain::{advice, check_same, check_served};
use crate::commands::init::plan::Plan;
use crate::commands::services::paths::Paths;
use crate::output::progress::wait_for;
use crate::output::{print_result, say};

const SERVED_WITHIN: Duration = Duration::from_secs(60);

pub(super) fn run(paths: &Paths, domain: &Domain) -> anyhow::Result<()> {
    let (local, plan) = (LocalHost::read(paths)?, Plan::read(&paths.join_file())?);
    act_as_given(local.identity.as_deref(), None)?;
    let control = Client::new(&local.control);
    let (hosts, _lock) = (RemoteHost::all(&control)?, Lock::take(&control)?);
    let mut known = None;
    for host in &hosts {
        let own: Option<ServerCa> = host.get("/host/domain").context("nothing was changed")?;
        check_same(own.as_ref(), domain)?;
        known = known.or(own);
    }
    let ca = known.map_or_else(|| ServerCa::create(domain.clone()), Ok)?;
    for host in &hosts {
        say(&format!("setting up {}", host.name));
        host.post::<()>("/host/domain", &ca).context("repeat this command to finish")?;
    }
    // One of the first three may have been removed.
    let mut servers = plan.hosts;
    servers.retain(|first| hosts.iter().any(|host| host.address == first.address));
    wait_for(SERVED_WITHIN, || {
        Ok(check_served(&control, paths, domain, &servers).err().map(|error| format!("{error:#}")))
    })?;
    for status in control.clusters()? {
        if status.cluster.engine.name == mysql::engine().name {
            let name = &status.cluster.name;
            say(&format!(
                "cluster {name}: a MySQL instance without TLS gets it at its next reboot"
            ));
        }
    }
    print_result(&advice(domain, &servers))
}
