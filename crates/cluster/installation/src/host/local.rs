//! This host's name, address and control plane, from the agent's configuration file.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Context as _;
use registry::{AddressBlock, Client};

use super::config_file;
use super::paths::Paths;
use super::plan::Host;

/// What `sixfold init` or `sixfold join` has written about this host.
#[derive(Clone, Debug)]
pub(crate) struct LocalHost {
    pub name: String,
    pub zone: String,
    pub address: IpAddr,
    /// The control plane's addresses.
    pub control: String,
    /// The directory of its administrator identity.
    pub identity: Option<PathBuf>,
}

impl LocalHost {
    pub fn member(&self) -> anyhow::Result<Host> {
        Ok(Host { name: self.name.parse()?, zone: self.zone.parse()?, address: self.address })
    }

    /// A client of the control plane. From here on, this process has the host's identity unless it had one.
    pub fn connect(&self) -> anyhow::Result<Client> {
        super::identity::act_as(
            self.identity.as_deref().context("this host has no TLS identity")?,
        )?;
        Ok(Client::new(&self.control))
    }

    pub fn read(paths: &Paths) -> anyhow::Result<LocalHost> {
        let file = paths.config("agent");
        let keys = config_file::read(&file).map_err(anyhow::Error::msg);
        let keys = keys.context("this command is for root on one of an installation's hosts, which `sixfold init` or `sixfold join` has set up")?;
        let optional = |key: &str| keys.get(key).and_then(config_file::plain);
        let wrong = |key: &str| format!("{} has no valid `{key}`", file.display());
        let addresses = optional("addresses").unwrap_or_default();
        let first = addresses.split(',').next().and_then(|text| text.parse::<AddressBlock>().ok());
        let control =
            optional("control").and_then(|text| input::address::parse_servers(&text).ok());
        Ok(LocalHost {
            name: optional("name").with_context(|| wrong("name"))?.to_ascii_lowercase(),
            zone: optional("az").unwrap_or_default(),
            address: first
                .and_then(|block| block.iter().next())
                .with_context(|| wrong("addresses"))?,
            control: control.with_context(|| wrong("control"))?,
            identity: optional("tls").map(PathBuf::from),
        })
    }
}
