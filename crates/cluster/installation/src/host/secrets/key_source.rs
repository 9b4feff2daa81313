//! Finds the master keys that services' configuration files name.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use encryption::KeySource;

use crate::host::config_file;

/// The source that this configuration file names, or else that of a storage node beside it.
pub fn configured_key_source(file: &Path) -> anyhow::Result<Option<KeySource>> {
    Ok(source_in(file)?.or_else(|| source_beside(file)))
}

/// The source that a service's configuration file names.
pub(crate) fn source_in(file: &Path) -> anyhow::Result<Option<KeySource>> {
    let keys = config_file::read(file).map_err(anyhow::Error::msg)?;
    let value = |key: &str| keys.get(key).and_then(config_file::plain);
    let file = value("master-key-file").map(|path| KeySource::File(path.into()));
    Ok(file.or_else(|| value("master-key-command").map(KeySource::Command)))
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
