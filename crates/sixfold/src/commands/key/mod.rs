//! `sixfold key`: master keys of encryption at rest, and their rotation.

pub(crate) mod args;
mod status;

use std::path::Path;

use anyhow::{Context as _, ensure};
use args::{EnableArgs, KeyCommand, RetireArgs, RotateArgs};
use backup::bucket::{Store, rewrap};
use encryption::source::create_file;
use encryption::{KeyId, KeySource, MasterKeys};
use input::plural;
use installation::keys::{self, Encrypting, Scope};
use local::Layout;
use registry::Client;
use serde_json::json;

use crate::cli::backup::SourceArgs;
use crate::output::print_result;

/// Runs a subcommand.
pub(crate) fn run(command: &KeyCommand) -> anyhow::Result<()> {
    match command {
        KeyCommand::Enable(args) => enable(args),
        KeyCommand::Init { file, json } => init(file, *json),
        KeyCommand::Status(args) => status::run(args),
        KeyCommand::Rotate(args) => rotate(args),
        KeyCommand::Retire(args) => retire(args),
        KeyCommand::Rewrap(args) => {
            let (masters, location) = (source(args)?.load()?, args.location()?);
            let count = rewrap(&Store::open(&location)?, &masters)?;
            print(
                &masters,
                args.json,
                &format!("rewrapped {} in {location}", plural(count, "data key")),
            )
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

fn scope(args: &SourceArgs, this_region_only: bool) -> anyhow::Result<Scope> {
    let (control, from) = (Client::new(&args.cluster.control_address()?), args.from.clone());
    if args.cluster.deployment()?.is_some() {
        return Ok(Scope::new(control, from, this_region_only));
    }
    ensure!(
        !this_region_only,
        "a development cluster's regions read one key file; remove --this-region-only"
    );
    let layout = Layout::new(&args.cluster.dir.dir)?;
    Ok(Scope::development(control, from, &local::controls(&layout, &layout.require()?)[1..]))
}

/// Whether this is a development cluster, whose nodes all read one key file.
fn is_local(args: &SourceArgs) -> anyhow::Result<bool> {
    Ok(args.cluster.deployment()?.is_none())
}

fn enable(args: &EnableArgs) -> anyhow::Result<()> {
    let control = args.to.cluster.deployment()?;
    let Encrypting { master_keys, nodes_with_unencrypted_files: rewriting, .. } =
        keys::enable(control.as_deref(), args.master_key.source().as_ref(), args.this_region_only)?;
    if args.to.json {
        let enabled =
            json!({ "master_keys": master_keys, "nodes_with_unencrypted_files": rewriting });
        return print_result(&format!("{enabled:#}"));
    }
    let mut text = format!("every storage node encrypts with master key {}", master_keys[0]);
    if !rewriting.is_empty() {
        text += &format!(
            "\nOlder page files on {} are not encrypted yet; see `sixfold key status`.",
            rewriting.join(", ")
        );
    }
    print_result(&text)
}

fn rotate(options: &RotateArgs) -> anyhow::Result<()> {
    let (args, source) = (&options.source, source(&options.source)?);
    let new_key_file = options.new_key_file.as_deref();
    if !keys::is_kept_by_hosts(args.cluster.join_file().as_deref(), source)? {
        let (path, masters) = keys::add_to_file(source, new_key_file, || scope(args, false))?;
        let (id, path) = (masters.ids()[0], path.display());
        let hosts = if is_local(args)? { "" } else { "every storage host and to " };
        let next =
            format!("copy the file to {hosts}your safe place, then run `sixfold key retire`");
        return print(&masters, args.json, &format!("added master key {id} to {path}; {next}"));
    }
    let (control, from) = (args.cluster.deployment()?, args.from.as_ref());
    let masters = keys::rotate_on_hosts(control.as_deref(), from, new_key_file, options.keep_old)?;
    if !options.keep_old {
        return print_retired(&masters, args.json);
    }
    let id = masters.ids()[0];
    let text =
        format!("added master key {id} on every host; `sixfold key retire` removes the older ones");
    print(&masters, args.json, &text)
}

fn retire(options: &RetireArgs) -> anyhow::Result<()> {
    let RetireArgs { timeout, force, this_region_only, source: args } = options;
    let source = source(args)?;
    if keys::is_kept_by_hosts(args.cluster.join_file().as_deref(), source)? {
        let control = args.cluster.deployment()?;
        let newest =
            keys::retire_on_hosts(control.as_deref(), args.from.as_ref(), *timeout, *force)?;
        return print_retired(&newest, args.json);
    }
    if source.load()?.ids().len() == 1 {
        system::say(&format!(
            "warning: the {source} has only one key; if you have added another, keep both and run this again once it is there"
        ));
    }
    let newest =
        keys::retire_from_source(source, *timeout, *force, || scope(args, *this_region_only))?;
    let (id, left) = (newest.ids()[0], source.load()?.ids());
    ensure!(left[0] == id, "the {source} has changed meanwhile; keep all keys, and run this again");
    let next = match source {
        KeySource::File(path) if left.len() > 1 => {
            format!("{} is read-only, so remove the others where it comes from", path.display())
        }
        KeySource::File(path) if is_local(args)? => {
            format!("{} holds no other key", path.display())
        }
        KeySource::File(path) => format!("copy {} to every storage host", path.display()),
        KeySource::Command(_) => "remove the others from the command's output".to_owned(),
    };
    print(&newest, args.json, &format!("only master key {id} is needed now; {next}"))
}

fn print_retired(newest: &MasterKeys, as_json: bool) -> anyhow::Result<()> {
    let id = newest.ids()[0];
    print(newest, as_json, &format!("only master key {id} is needed now; every host has it"))
}
