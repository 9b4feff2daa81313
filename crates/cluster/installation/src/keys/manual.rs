//! Rotation without `sixfold init`: it changes one key file and the backups, and the operator copies the file.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use backup::Location;
use backup::bucket::{Store, rewrap};
use encryption::source::replace_file;
use encryption::{KeySource, MasterKeys};
use registry::Client;

use super::steps::{ids, wait_for_nodes, with_new_key};

/// Keeps a second `rotate` or `retire` from overwriting the key that this one adds.
fn lock(source: &KeySource) -> anyhow::Result<Option<File>> {
    let KeySource::File(path) = source else { return Ok(None) };
    source.load()?;
    let dir = File::open(path.canonicalize()?.parent().context("the file has no directory")?)?;
    dir.try_lock().context("another `sixfold key` command is running; wait for it")?;
    Ok(Some(dir))
}

/// A cluster and the backup locations that its master keys open.
#[derive(Debug)]
pub struct Scope {
    control: Client,
    is_development: bool,
    other_location: Option<Location>,
}

impl Scope {
    /// The cluster of this control plane, with another backup location than its own if there is one.
    pub fn new(control: Client, is_development: bool, other_location: Option<Location>) -> Scope {
        Scope { control, is_development, other_location }
    }

    /// The cluster's backup location, if it has one, and the other.
    pub fn buckets(&self) -> anyhow::Result<Vec<Store>> {
        let own = self.control.backup()?.config.map(|config| config.url.parse::<Location>());
        let own = own.transpose().map_err(anyhow::Error::msg)?;
        // A development cluster creates its directory with the first backup.
        let is_development = self.is_development;
        let own = own.filter(
            |it| !matches!(it, Location::Directory(path) if is_development && !path.exists()),
        );
        own.iter().chain(&self.other_location).map(Store::open).collect()
    }
}

fn rewrap_all(buckets: &[Store], masters: &MasterKeys) -> anyhow::Result<()> {
    buckets.iter().try_for_each(|bucket| rewrap(bucket, masters).map(drop))
}

/// Adds a key to the key file and the backups: the one in `new_key_file`, or a random one. Returns the file and its keys.
/// `scope` is called once the file has been read.
pub fn add_to_file<'a>(
    source: &'a KeySource,
    new_key_file: Option<&Path>,
    scope: impl FnOnce() -> anyhow::Result<Scope>,
) -> anyhow::Result<(&'a Path, MasterKeys)> {
    let KeySource::File(path) = source else {
        bail!(
            "make the master key command print a new key on its first line, then run `sixfold key retire`"
        );
    };
    let (_lock, old) = (lock(source)?, source.load()?);
    let scope = scope()?;
    let (nodes, own) = (scope.control.topology_with_keys()?.encryption, ids(&old.ids()));
    ensure!(
        nodes.values().flat_map(|node| &node.master_keys).any(|id| own.contains(id)),
        "wrong master key: the {source} opens no node of this cluster; see `sixfold key status`"
    );
    let (buckets, masters) = (scope.buckets()?, with_new_key(&old, new_key_file)?);
    // Finds a bucket that cannot be used before the file is changed.
    rewrap_all(&buckets, &old)?;
    replace_file(path, &masters).with_context(|| format!("cannot write {}", path.display()))?;
    rewrap_all(&buckets, &masters)?;
    Ok((path, masters))
}

/// Once the newest key opens every node and backup, removes the others from the backups and from a key file. Returns that key.
pub fn retire_from_source(
    source: &KeySource,
    timeout: Duration,
    force: bool,
    scope: impl FnOnce() -> anyhow::Result<Scope>,
) -> anyhow::Result<MasterKeys> {
    let (_lock, masters) = (lock(source)?, source.load()?);
    let (newest, id) = (masters.only_newest(), masters.ids()[0]);
    let scope = scope()?;
    let buckets = scope.buckets()?;
    wait_for_nodes(&scope.control, id, timeout, force)?;
    rewrap_all(&buckets, &masters)?;
    if let KeySource::File(path) = source {
        replace_file(path, &newest).with_context(|| format!("cannot write {}", path.display()))?;
    }
    rewrap_all(&buckets, &newest)?;
    Ok(newest)
}
