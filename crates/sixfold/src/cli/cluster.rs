//! How an operator's command finds its cluster: `--control`, `--config`, or a development cluster's `--dir`.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;

use super::{DirArg, config_file};
use crate::commands::dev::layout::Layout;

/// Selects a cluster.
#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    pub dir: DirArg,
    /// Control plane of a deployment, as HOST:PORT or http://HOST:PORT; separate several with commas.
    #[arg(long, value_name = "ADDRESS")]
    pub control: Option<String>,
    /// Take the control plane's address from a node, compute, router or control configuration file.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

impl ClusterArgs {
    /// The control plane's addresses, also of a development cluster.
    pub fn control_address(&self) -> anyhow::Result<String> {
        match self.deployment()? {
            Some(address) => Ok(address),
            None => Ok(Layout::new(&self.dir.dir)?.require()?.control().to_owned()),
        }
    }

    /// The control plane's addresses if a deployment was selected; `None` for a development cluster.
    pub fn deployment(&self) -> anyhow::Result<Option<String>> {
        match (&self.control, &self.config) {
            (Some(address), _) => Ok(Some(address.clone())),
            (None, Some(file)) => control_of(file).map(Some),
            (None, None) => Ok(None),
        }
    }
}

/// Reads `control = "HOST:PORT"`.
fn control_of(file: &Path) -> anyhow::Result<String> {
    let text =
        std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let table: toml::Table =
        text.parse().with_context(|| format!("{} is not TOML", file.display()))?;
    match table.get("control").and_then(config_file::plain) {
        Some(address) => Ok(address),
        None => bail!("{} does not say `control = \"HOST:PORT\"`", file.display()),
    }
}
