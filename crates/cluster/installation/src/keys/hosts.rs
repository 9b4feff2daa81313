//! `sixfold key enable`, and rotation in an installation, where the host services keep the key file.

use std::path::Path;
use std::time::Duration;

use admin::{Terminal, wait_for};
use anyhow::{Context as _, bail, ensure};
use backup::Location;
use backup::bucket::{Store, rewrap};
use encryption::{KeySource, MasterKeys};
use registry::{Client, NodeInfo};
use system::say;

use super::regions::{check_secondaries_encrypt, warn_of_retired};
use super::steps::{ids, is_in_use, wait_for_nodes, with_new_key};
use crate::host::plan::Plan;
use crate::host::secrets::files::KEY_FILE;
use crate::host::secrets::task::Task;
use crate::host::secrets::values::{MasterKey, Secrets};
use crate::maintenance::secrets::Hosts;

/// Nodes run a key command once a minute.
const NODES_WITHIN: Duration = Duration::from_secs(120);
const BY_HAND: &str =
    "start every `sixfold node` and `sixfold api`, or `sixfold dev up`, with --master-key-file";

fn only(key: MasterKey) -> Secrets {
    Secrets { master_key: Some(key), backup: None }
}

/// An installation whose storage nodes all encrypt.
#[derive(Debug)]
#[non_exhaustive]
pub struct Encrypting {
    /// The ids of the master keys, newest first.
    pub master_keys: Vec<String>,
    /// The nodes that are still rewriting older page files.
    pub nodes_with_unencrypted_files: Vec<String>,
}

/// Turns encryption on with the given key, the one that a host has, or a new one. The secondaries of this
/// installation's global databases must encrypt already, unless `this_region_only`.
pub fn enable(
    control: Option<&str>,
    given: Option<&KeySource>,
    this_region_only: bool,
) -> anyhow::Result<Encrypting> {
    let hosts = Hosts::survey(control, BY_HAND)?;
    let known = hosts.master_key()?;
    if known.is_none() && !this_region_only {
        check_secondaries_encrypt(&hosts.control)?;
    }
    let given = given.map(MasterKey::from_source).transpose()?;
    let key = given.or_else(|| known.clone());
    let key = key.unwrap_or_else(|| MasterKey::of(&MasterKeys::generate()));
    let own = check(&hosts, &key, known.as_ref()).context("nothing was changed")?;
    // Before the long part: from here on, data depends on the key.
    say(key.reminder());
    let leaves_file = matches!((&known, &key), (Some(MasterKey::Keys(_)), MasterKey::Command(_)));
    if leaves_file {
        say("The key file stays on every host; delete it there once this command has succeeded.");
    }
    hosts.apply(&only(key))?;
    let rewriting = wait_until_encrypting(&hosts.control, &own[0])?;
    Ok(Encrypting { master_keys: own, nodes_with_unencrypted_files: rewriting })
}

/// Checks that every host gets the same keys, and that none in use is missing. Returns their ids.
fn check(hosts: &Hosts, key: &MasterKey, known: Option<&MasterKey>) -> anyhow::Result<Vec<String>> {
    say("checking the master key on every host");
    let found = hosts.run_everywhere(|_| Task::CheckKey(key.clone()))?;
    let (first, own) =
        found.first().filter(|(_, own)| !own.is_empty()).context("no host has a key")?;
    if let Some((other, theirs)) = found.iter().find(|(_, theirs)| theirs != own) {
        bail!(
            "the master key command prints {} on {first}, but {} on {other}",
            own.join(", "),
            theirs.join(", ")
        );
    }
    let cluster = hosts.control.topology_with_keys()?;
    let nodes = cluster.topology.nodes.iter().filter(|node| is_in_use(node));
    let reports = nodes.filter_map(|node| cluster.encryption.get(node.name.as_str()));
    let mut in_use: Vec<_> = reports.flat_map(|report| report.master_keys.clone()).collect();
    if let Some(known @ MasterKey::Keys(_)) = known {
        in_use.extend(ids(&known.load()?.ids()));
    }
    if let Some(missing) = in_use.iter().find(|id| !own.contains(id)) {
        bail!(
            "this installation has master key {missing}, which is not among the given ones; to change keys, \
             use `sixfold key rotate`"
        );
    }
    Ok(own.clone())
}

/// Returns the nodes that still have unencrypted page files.
fn wait_until_encrypting(control: &Client, id: &String) -> anyhow::Result<Vec<String>> {
    let mut rewriting = Vec::new();
    let waited = wait_for(NODES_WITHIN, &Terminal, || {
        let cluster = control.topology_with_keys()?;
        rewriting.clear();
        for node in cluster.topology.nodes.iter().filter(|node| is_in_use(node)) {
            let report = cluster.encryption.get(node.name.as_str());
            let Some(report) = report.filter(|report| report.master_keys.contains(id)) else {
                return Ok(Some(format!("node {} does not use master key {id}", node.name)));
            };
            rewriting.extend(report.has_unencrypted_files.then(|| node.name.to_string()));
        }
        Ok(None)
    });
    waited.context("every host has the key; see that node's log, and run this command again")?;
    Ok(rewriting)
}

/// Whether this source is the key file that the host services keep.
pub fn is_kept_by_hosts(join_file: Option<&Path>, source: &KeySource) -> anyhow::Result<bool> {
    let (Some(join_file), KeySource::File(path)) = (join_file, source) else {
        return Ok(false);
    };
    let is_usual =
        path.canonicalize().ok() == join_file.with_file_name(KEY_FILE).canonicalize().ok();
    Ok(is_usual && Plan::read(join_file)?.secrets.master_key.is_some())
}

/// A rotation. Each step keeps one key that every host has and that opens everything.
struct Rotation<'a> {
    hosts: Hosts,
    other_location: Option<&'a Location>,
    keys: MasterKeys,
}

impl<'a> Rotation<'a> {
    /// Goes on from the keys that the hosts have, which an interrupted rotation may have left different.
    fn begin(
        control: Option<&str>,
        other_location: Option<&'a Location>,
    ) -> anyhow::Result<Rotation<'a>> {
        let hosts = Hosts::survey(control, BY_HAND)?;
        let Some(key @ MasterKey::Keys(_)) = hosts.master_key()? else {
            bail!("the hosts have no master key file; see `sixfold key enable --help`");
        };
        let running = hosts.control.backup()?.config.map(|config| config.url);
        if let Some(url) = running {
            ensure!(
                hosts.backup().is_some_and(|backup| backup.location.to_string() == url),
                "the host services cannot reach the backup; run `sixfold backup enable {url}` first"
            );
        }
        Ok(Rotation { hosts, other_location, keys: key.load()? })
    }

    fn has_backup(&self) -> bool {
        self.hosts.backup().is_some() || self.other_location.is_some()
    }

    /// Asks for a copy of the new key file.
    fn remind(&self) {
        say(if self.has_backup() {
            "Copy /etc/sixfold/master.key off the hosts again now: if they are lost, only the new key reads the backup."
        } else {
            "Copy /etc/sixfold/master.key off the hosts again now: only the new key reads the storage nodes' disks."
        });
    }

    fn rewrap(&self) -> anyhow::Result<()> {
        self.hosts.rewrap()?;
        let Some(location) = self.other_location else { return Ok(()) };
        rewrap(&Store::open(location)?, &self.keys).map(drop)
    }

    fn hand_out(&mut self, keys: MasterKeys) -> anyhow::Result<()> {
        self.hosts.apply(&only(MasterKey::of(&keys)))?;
        self.keys = keys;
        Ok(())
    }

    /// Makes the newest of these keys open every node and backup.
    fn introduce(
        &mut self,
        keys: MasterKeys,
        timeout: Duration,
        force: bool,
    ) -> anyhow::Result<()> {
        self.hand_out(keys)?;
        wait_for_nodes(&self.hosts.control, self.keys.ids()[0], timeout, force)?;
        self.rewrap()
    }

    fn retire(mut self) -> anyhow::Result<MasterKeys> {
        let newest = self.keys.only_newest();
        say(if self.has_backup() {
            "Keep your copy of the older keys for as long as you keep a backup at an earlier location."
        } else {
            "Backup is off. If you still keep an earlier backup, keep your copy of the older keys too."
        });
        let retired = ids(&self.keys.ids()[1..]);
        self.hand_out(newest.clone())?;
        self.rewrap()?;
        wait_until_dropped(&self.hosts.control, &ids(&newest.ids()))?;
        warn_of_retired(&self.hosts.control, &retired);
        Ok(newest)
    }
}

/// Waits until the running nodes have let go of every other key.
fn wait_until_dropped(control: &Client, kept: &[String]) -> anyhow::Result<()> {
    wait_for(NODES_WITHIN, &Terminal, || {
        let cluster = control.topology_with_keys()?;
        let has_others = |node: &&NodeInfo| {
            let keys = cluster.encryption.get(node.name.as_str()).map(|report| &report.master_keys);
            is_in_use(node) && keys.is_some_and(|keys| keys.len() > 1 && keys.starts_with(kept))
        };
        let node = cluster.topology.nodes.iter().find(has_others);
        Ok(node.map(|node| {
            format!("an older key opens node {} until it reads its key file", node.name)
        }))
    })
}

/// Gives every host the key in `new_key_file`, or a random one, and retires the others unless `keep_old`. Returns the
/// keys that the hosts have then.
pub fn rotate_on_hosts(
    control: Option<&str>,
    other_location: Option<&Location>,
    new_key_file: Option<&Path>,
    keep_old: bool,
) -> anyhow::Result<MasterKeys> {
    let mut rotation = Rotation::begin(control, other_location)?;
    let keys = with_new_key(&rotation.keys, new_key_file)?;
    // Finds a backup that cannot be used before any host gets a new key.
    rotation.hand_out(rotation.keys.clone())?;
    rotation.rewrap().context("no key was added")?;
    let id = keys.ids()[0];
    say(&format!("handing master key {id} to every host"));
    rotation
        .introduce(keys, NODES_WITHIN, false)
        .context("the rotation is not finished; `sixfold key retire` finishes it")?;
    if new_key_file.is_none() {
        rotation.remind();
    }
    if keep_old {
        return Ok(rotation.keys);
    }
    rotation.retire()
}

/// Finishes a rotation on every host, and returns the key that is left.
pub fn retire_on_hosts(
    control: Option<&str>,
    other_location: Option<&Location>,
    timeout: Duration,
    force: bool,
) -> anyhow::Result<MasterKeys> {
    let mut rotation = Rotation::begin(control, other_location)?;
    rotation.introduce(rotation.keys.clone(), timeout, force)?;
    if rotation.has_backup() {
        say(MasterKey::of(&rotation.keys).reminder());
    } else {
        rotation.remind();
    }
    rotation.retire()
}
