//! This host's name, address and control plane, from the agent's configuration file.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Context as _;
use registry::AddressBlock;

use super::config_file;
use super::paths::Paths;

/// What `sixfold init` or `sixfold join` has written about this host.
#[derive(Clone, Debug)]
pub(crate) struct LocalHost {
    pub name: String,
    pub address: IpAddr,
    /// The control plane's addresses.
    pub control: String,
    /// The directory of its administrator identity.
    pub identity: Option<PathBuf>,
}

impl LocalHost {
    pub fn read(paths: &Paths) -> anyhow::Result<LocalHost> {
        let file = paths.config("agent");
        let keys = config_file::read(&file).map_err(anyhow::Error::msg);
        let keys = keys.context("this host is not set up; run `sixfold init` or `sixfold join`")?;
        let optional = |key: &str| keys.get(key).and_then(config_file::plain);
        let wrong = |key: &str| format!("{} has no valid `{key}`", file.display());
        let addresses = optional("addresses").unwrap_or_default();
        let first = addresses.split(',').next().and_then(|text| text.parse::<AddressBlock>().ok());
        let control =
            optional("control").and_then(|text| input::address::parse_servers(&text).ok());
        Ok(LocalHost {
            name: optional("name").with_context(|| wrong("name"))?.to_ascii_lowercase(),
            address: first
                .and_then(|block| block.iter().next())
                .with_context(|| wrong("addresses"))?,
            control: control.with_context(|| wrong("control"))?,
            identity: optional("tls").map(PathBuf::from),
        })
    }
}
