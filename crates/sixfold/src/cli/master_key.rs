//! Options that say where the master keys are.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Args;
use encryption::KeySource;

use super::{ClusterArgs, config_file};
use crate::commands::dev::layout::Layout;

/// The master keys of encryption at rest.
#[derive(Debug, Args)]
pub(crate) struct MasterKeyArgs {
    /// File with the master keys for encryption at rest, from `sixfold key init`.
    #[arg(long, value_name = "FILE", conflicts_with = "master_key_command")]
    master_key_file: Option<PathBuf>,
    /// Shell command that prints the master keys, one per line, in hexadecimal or base64.
    #[arg(long, value_name = "COMMAND", value_parser = command)]
    master_key_command: Option<KeySource>,
}

fn command(text: &str) -> Result<KeySource, String> {
    match text.trim() {
        "" => Err("the command is empty".to_owned()),
        _ => Ok(KeySource::Command(text.to_owned())),
    }
}

impl MasterKeyArgs {
    /// The source that was given.
    pub fn source(&self) -> Option<KeySource> {
        let file = self.master_key_file.clone().map(KeySource::File);
        file.or_else(|| self.master_key_command.clone())
    }

    /// Makes the source that was given, if any, this process's.
    pub fn install(&self) {
        if let Some(source) = self.source() {
            encryption::configure(source);
        }
    }
}

impl ClusterArgs {
    /// Unless this process has master keys, gives it those of the node in `--config`, of this host's
    /// nodes, or of the development cluster. They are read only when something is encrypted.
    pub fn install_master_keys(&self) -> anyhow::Result<()> {
        let source = match (&self.config_file(), &self.control) {
            (Some(file), _) => source_in(file)?.or_else(|| source_beside(file)),
            (None, Some(_)) => None,
            (None, None) => {
                let layout = Layout::new(&self.dir.dir)?;
                let saved = layout.saved_file().exists().then(|| layout.load()).transpose()?;
                saved
                    .flatten()
                    .and_then(|saved| saved.master_key_file(&layout))
                    .map(KeySource::File)
            }
        };
        if let Some(source) = source {
            encryption::configure(source);
        }
        Ok(())
    }
}

/// The source of the first storage node that is configured beside this file.
fn source_beside(file: &Path) -> Option<KeySource> {
    let file = std::path::absolute(file).ok()?;
    let is_node = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("node-") && name.ends_with(".toml")
    };
    let entries = std::fs::read_dir(file.parent()?).ok()?.flatten();
    let nodes: BTreeSet<_> = entries.map(|entry| entry.path()).filter(is_node).collect();
    nodes.iter().find_map(|node| source_in(node).ok().flatten())
}

/// The source that a service's configuration file names.
pub(crate) fn source_in(file: &Path) -> anyhow::Result<Option<KeySource>> {
    let keys = config_file::read(file).map_err(anyhow::Error::msg)?;
    let value = |key: &str| keys.get(key).and_then(config_file::plain);
    let file = value("master-key-file").map(|path| KeySource::File(path.into()));
    Ok(file.or_else(|| value("master-key-command").map(KeySource::Command)))
}
