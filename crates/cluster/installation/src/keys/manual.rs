//! Rotation without `sixfold init`: it changes one key file and the backups, and the operator copies the file.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use backup::Location;
use backup::bucket::{Store, rewrap};
use encryption::source::replace_file;
use encryption::{KeySource, MasterKeys};
use registry::Client;
use system::say;

use super::regions::{Region, RegionKeys};
use super::steps::{ids, wait_for_nodes, with_new_key};

/// Keeps a second `rotate` or `retire` from overwriting the key that this one adds.
fn lock(source: &KeySource) -> anyhow::Result<Option<File>> {
    let KeySource::File(path) = source else { return Ok(None) };
    source.load()?;
    let dir = File::open(path.canonicalize()?.parent().context("the file has no directory")?)?;
    dir.try_lock().context("another `sixfold key` command is running; wait for it")?;
    Ok(Some(dir))
}

/// A cluster, its other regions, and the backup locations that its master keys open.
#[derive(Debug)]
pub struct Scope {
    control: Client,
    other_location: Option<Location>,
    others: Others,
}

/// Which other regions use the same keys.
#[derive(Debug)]
enum Others {
    /// Those of a development cluster, which read one key file.
    Development(Vec<Region>),
    /// Those of its global databases whose nodes say so.
    Members,
    /// The operator sees to them.
    Ignored,
}

impl Scope {
    /// The cluster of this control plane, with another backup location than its own if there is one.
    pub fn new(control: Client, other_location: Option<Location>, this_region_only: bool) -> Scope {
        let others = if this_region_only { Others::Ignored } else { Others::Members };
        Scope { control, other_location, others }
    }

    /// The same for a development cluster, with the names and control planes of its other regions.
    pub fn development(
        control: Client,
        other_location: Option<Location>,
        regions: &[(String, String)],
    ) -> Scope {
        let regions = regions.iter().map(|(name, control)| Region::new(name, control)).collect();
        Scope { control, other_location, others: Others::Development(regions) }
    }

    fn location(&self, control: &Client) -> anyhow::Result<Option<Location>> {
        let own = control.backup()?.config.map(|config| config.url.parse::<Location>());
        let own = own.transpose().map_err(anyhow::Error::msg)?;
        // A development cluster creates its directory with the first backup.
        let is_unused = |location: &Location| matches!((location, &self.others), (Location::Directory(path), Others::Development(_)) if !path.exists());
        Ok(own.filter(|location| !is_unused(location)))
    }

    /// The cluster's backup location, if it has one, and the other.
    pub fn buckets(&self) -> anyhow::Result<Vec<Store>> {
        self.location(&self.control)?.iter().chain(&self.other_location).map(Store::open).collect()
    }

    fn regions(&self) -> anyhow::Result<Vec<Region>> {
        match &self.others {
            Others::Development(regions) => Ok(regions.clone()),
            Others::Members => Region::all(&self.control),
            Others::Ignored => Ok(Vec::new()),
        }
    }

    /// How the other regions encrypt.
    pub fn region_keys(&self) -> anyhow::Result<Vec<RegionKeys>> {
        Ok(self.regions()?.iter().map(Region::describe).collect())
    }

    /// Whether another region uses one of these keys.
    fn shares(&self, region: &Region, masters: &MasterKeys) -> anyhow::Result<bool> {
        let (theirs, own) = (region.keys()?.master_keys, ids(&masters.ids()));
        let is_development = matches!(self.others, Others::Development(_));
        Ok(is_development || theirs.iter().any(|id| own.contains(id)))
    }

    /// Wraps another region's backup with these keys, and returns it.
    fn rewrap_region(
        &self,
        region: &Region,
        masters: &MasterKeys,
    ) -> anyhow::Result<Option<Store>> {
        let open = |location: Location| {
            let here = self.location(&self.control)?.map(|here| here.to_string());
            ensure!(
                here != Some(location.to_string()),
                "on this host, {location} is this region's"
            );
            let bucket = Store::open(&location)?;
            rewrap(&bucket, masters).map(|_| bucket)
        };
        let bucket = self.location(&region.control).and_then(|found| found.map(open).transpose());
        bucket.with_context(|| format!("cannot rewrap the backup of region {}", region.name))
    }

    /// What to do about a region that is not ready to lose the older keys.
    fn advice(&self, region: &Region) -> String {
        let name = &region.name;
        match self.others {
            Others::Development(_) => {
                format!(
                    "no key was retired; run `sixfold dev start {name}`, and this command again"
                )
            }
            _ => format!(
                "no key was retired, as region {name} may need it. Once its nodes have the newest key \
                 and `sixfold key rewrap` has run there, or if it has a key file of its own, add \
                 --this-region-only"
            ),
        }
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
    // Only where the file is known to be shared: other regions get the key when the operator copies it.
    if let Others::Development(regions) = &scope.others {
        for region in regions {
            if let Err(error) = scope.rewrap_region(region, &masters) {
                say(&format!("warning: {error:#}; `sixfold key retire` will need that region"));
            }
        }
    }
    Ok((path, masters))
}

/// Once the newest key opens every node and backup, also in the other regions that use these keys,
/// removes the others from the backups and from a key file that is not mounted read-only. Returns that key.
pub fn retire_from_source(
    source: &KeySource,
    timeout: Duration,
    force: bool,
    scope: impl FnOnce() -> anyhow::Result<Scope>,
) -> anyhow::Result<MasterKeys> {
    let (_lock, masters) = (lock(source)?, source.load()?);
    let (newest, id) = (masters.only_newest(), masters.ids()[0]);
    let scope = scope()?;
    let mut buckets = scope.buckets()?;
    wait_for_nodes(&scope.control, id, timeout, force)?;
    for region in scope.regions()? {
        let prepare = || {
            if !scope.shares(&region, &masters)? {
                return Ok(None);
            }
            wait_for_nodes(&region.control, id, timeout, force)
                .with_context(|| format!("in region {}", region.name))?;
            scope.rewrap_region(&region, &masters)
        };
        buckets.extend(prepare().with_context(|| scope.advice(&region))?);
    }
    rewrap_all(&buckets, &masters)?;
    if let KeySource::File(path) = source {
        match replace_file(path, &newest) {
            // A mounted secret is changed by its owner, like a command's output.
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {}
            written => written.with_context(|| format!("cannot write {}", path.display()))?,
        }
    }
    rewrap_all(&buckets, &newest)?;
    Ok(newest)
}
