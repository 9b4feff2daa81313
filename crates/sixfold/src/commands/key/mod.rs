//! `sixfold key`: master keys of encryption at rest, and their rotation.
//!
//! A rotation may be interrupted anywhere: a key leaves the file only after a newer one opens everything.
//! [`installation`] does it on every host; without `sixfold init`, the operator copies the file.

pub(crate) mod args;
mod installation;
mod status;

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use args::{KeyCommand, RetireArgs, RotateArgs};
use backup::Location;
use backup::bucket::{Store, rewrap};
use encryption::source::{create_file, replace_file};
use encryption::{KeyId, KeySource, MasterKeys, Zeroizing};
use registry::{Client, Duty, NodeInfo};
use serde_json::json;

use crate::cli::backup::SourceArgs;
use crate::output::{print_result, say};

const POLL_EVERY: Duration = Duration::from_millis(200);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Runs a subcommand.
pub(crate) fn run(command: &KeyCommand) -> anyhow::Result<()> {
    match command {
        KeyCommand::Enable(args) => installation::enable(args),
        KeyCommand::Init { file, json } => init(file, *json),
        KeyCommand::Status(args) => status::run(args),
        KeyCommand::Rotate(args) => rotate(args),
        KeyCommand::Retire(args) => retire(args),
        KeyCommand::Rewrap(args) => {
            let (masters, location) = (source(args)?.load()?, args.location()?);
            let count = rewrap(&Store::open(&location)?, &masters)?;
            print(&masters, args.json, &format!("rewrapped {count} data keys in {location}"))
        }
    }
}

fn print(masters: &MasterKeys, as_json: bool, text: &str) -> anyhow::Result<()> {
    match as_json {
        true => print_result(&format!("{:#}", json!({ "master_keys": ids(&masters.ids()) }))),
        false => print_result(text),
    }
}

fn ids(ids: &[KeyId]) -> Vec<String> {
    ids.iter().map(KeyId::to_string).collect()
}

fn init(file: &Path, as_json: bool) -> anyhow::Result<()> {
    let (masters, name) = (MasterKeys::generate(), file.display());
    ensure!(
        !file.exists(),
        "{name} exists, and data may depend on it; to change keys, use `sixfold key rotate`"
    );
    create_file(file, &masters).with_context(|| format!("cannot create {name}"))?;
    let id = masters.ids()[0];
    let text = format!("created master key {id} in {name}; keep a copy: data is lost without it");
    print(&masters, as_json, &text)
}

fn source(args: &SourceArgs) -> anyhow::Result<&'static KeySource> {
    args.install_master_keys()?;
    encryption::configured().context(
        "no master key is configured; give --master-key-file, --master-key-command or a storage \
         node's --config. An installation is encrypted by `sixfold key enable`, and a development \
         cluster by `sixfold dev up --secure`",
    )
}

/// Keeps a second `rotate` or `retire` from overwriting the key that this one adds.
fn lock(source: &KeySource) -> anyhow::Result<Option<File>> {
    let KeySource::File(path) = source else { return Ok(None) };
    source.load()?;
    let dir = File::open(path.canonicalize()?.parent().context("the file has no directory")?)?;
    dir.try_lock().context("another `sixfold key` command is running; wait for it")?;
    Ok(Some(dir))
}

/// The cluster's backup location, if it has one, and the one in `--from`.
fn buckets(args: &SourceArgs, control: &Client) -> anyhow::Result<Vec<Store>> {
    let own = control.backup()?.config.map(|config| config.url.parse::<Location>());
    let own = own.transpose().map_err(anyhow::Error::msg)?;
    // A development cluster creates its directory with the first backup.
    let is_development = args.cluster.deployment()?.is_none();
    let own = own
        .filter(|it| !matches!(it, Location::Directory(path) if is_development && !path.exists()));
    own.iter().chain(&args.from).map(Store::open).collect()
}

fn rewrap_all(buckets: &[Store], masters: &MasterKeys) -> anyhow::Result<()> {
    buckets.iter().try_for_each(|bucket| rewrap(bucket, masters).map(drop))
}

/// `old` behind the key that was given, or a new one.
fn with_new_key(old: &MasterKeys, args: &RotateArgs) -> anyhow::Result<MasterKeys> {
    let Some(path) = &args.new_key_file else { return Ok(old.with_new_key()?) };
    let new = KeySource::File(path.clone()).load()?.only_newest();
    let both = Zeroizing::new([new.to_text().as_bytes(), old.to_text().as_bytes()].concat());
    Ok(MasterKeys::parse(&both)?)
}

fn rotate(options: &RotateArgs) -> anyhow::Result<()> {
    let (args, source) = (&options.source, source(&options.source)?);
    if installation::keeps(&args.cluster, source)? {
        return installation::rotate(options);
    }
    let KeySource::File(path) = source else {
        bail!(
            "make the master key command print a new key on its first line, then run `sixfold key retire`"
        );
    };
    let (_lock, old) = (lock(source)?, source.load()?);
    let control = Client::new(&args.cluster.control_address()?);
    let (nodes, own) = (control.topology_with_keys()?.encryption, ids(&old.ids()));
    ensure!(
        nodes.values().flat_map(|node| &node.master_keys).any(|id| own.contains(id)),
        "wrong master key: the {source} opens no node of this cluster; see `sixfold key status`"
    );
    let (buckets, masters) = (buckets(args, &control)?, with_new_key(&old, options)?);
    // Finds a bucket that cannot be used before the file is changed.
    rewrap_all(&buckets, &old)?;
    replace_file(path, &masters).with_context(|| format!("cannot write {}", path.display()))?;
    rewrap_all(&buckets, &masters)?;
    let (id, path) = (masters.ids()[0], path.display());
    let next =
        "copy the file to every storage host and to your safe place, then run `sixfold key retire`";
    print(&masters, args.json, &format!("added master key {id} to {path}; {next}"))
}

fn retire(args: &RetireArgs) -> anyhow::Result<()> {
    let source = source(&args.source)?;
    if installation::keeps(&args.source.cluster, source)? {
        return installation::retire(args);
    }
    let (_lock, masters) = (lock(source)?, source.load()?);
    let (newest, id) = (masters.only_newest(), masters.ids()[0]);
    let control = Client::new(&args.source.cluster.control_address()?);
    let buckets = buckets(&args.source, &control)?;
    wait_for_nodes(&control, id, args.timeout, args.force)?;
    rewrap_all(&buckets, &masters)?;
    let next = match source {
        KeySource::File(path) => {
            replace_file(path, &newest)
                .with_context(|| format!("cannot write {}", path.display()))?;
            format!("copy {} to every storage host", path.display())
        }
        KeySource::Command(_) => "remove the others from the command's output".to_owned(),
    };
    rewrap_all(&buckets, &newest)?;
    print(&newest, args.source.json, &format!("only master key {id} is needed now; {next}"))
}

/// Whether the node holds or may get data.
fn is_in_use(node: &NodeInfo) -> bool {
    node.duty == Duty::Serving || node.segments + node.filling > 0
}

/// Waits until the key opens every encrypted node that holds or may get data.
fn wait_for_nodes(
    control: &Client,
    id: KeyId,
    timeout: Duration,
    force: bool,
) -> anyhow::Result<()> {
    let (begun, mut reported) = (Instant::now(), Instant::now());
    loop {
        let cluster = control.topology_with_keys()?;
        let keys = |node: &NodeInfo| cluster.encryption.get(node.name.as_str());
        let has =
            |node: &NodeInfo| keys(node).is_some_and(|it| it.master_keys.contains(&id.to_string()));
        // A node that is down may have no report: a recovered control store has lost it.
        let is_down = |node: &NodeInfo| node.seen_ms_ago.is_none();
        let nodes = &cluster.topology.nodes;
        let behind = nodes
            .iter()
            .filter(|it| is_in_use(it) && !has(it) && (keys(it).is_some() || is_down(it)));
        let behind: Vec<&str> = behind.map(|node| node.name.as_str()).collect();
        let (names, opens_any) = (behind.join(", "), nodes.iter().any(has));
        if behind.is_empty() || begun.elapsed() >= timeout {
            ensure!(
                opens_any,
                "master key {id} opens no node of this cluster, so nothing was changed; copy the key \
                 file to the storage hosts, and see `sixfold key status`"
            );
            ensure!(
                behind.is_empty() || force,
                "master key {id} does not open {names} yet, so nothing was changed; give these nodes \
                 the key and start them, replace them, or use --force and wipe them"
            );
            return Ok(());
        }
        if reported.elapsed() >= REPORT_EVERY {
            say(&format!("waiting for {names} to use master key {id}"));
            reported = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
    }
}
