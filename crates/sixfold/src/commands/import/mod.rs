//! `sixfold import`: a new volume from a stock PostgreSQL server. JSON field names are a contract.

pub(crate) mod args;

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use input::size;
use migrate::Context;
use migrate::import::{Destination, Imported, Online, check_directory, from_directory};
use serde_json::{Value, json};

use super::dev::layout::{Layout, MAIN_VOLUME};
use super::volume::rewind::wait_for_writer;
use crate::output::print_result;
use args::ImportArgs;

/// Does the step that was asked for.
pub(crate) fn run(args: &ImportArgs) -> anyhow::Result<()> {
    let directory = directory(&args.from.0)?;
    let context = args.migration.context(&args.to.cluster, Some(&args.programs))?;
    let destination = Destination::new(&context, &args.volume, args.replace, args.group_size)?;
    if let Some(path) = directory {
        ensure!(
            !args.cancel && !args.source_stopped,
            "--cancel and --source-stopped are for a server, not a directory; give its URL with --from"
        );
        return match args.check {
            true => checked(args, check_directory(&context, path, &destination)?),
            false => serve(args, &context, &from_directory(&context, path, &destination)?),
        };
    }
    let (online, name) = (Online::new(&context, &args.from.0, destination)?, &args.volume);
    if args.check {
        checked(args, online.check()?)
    } else if args.cancel {
        online.cancel()?;
        print(
            args,
            &json!({ "cancelled": { "name": name } }),
            &format!("cancelled the import into volume {name}"),
        )
    } else if args.source_stopped {
        serve(args, &context, &online.cut_over_after_shutdown()?)
    } else if args.cutover {
        serve(args, &context, &online.cut_over()?)
    } else {
        online.follow()?;
        print(
            args,
            &json!({ "taken_over": { "name": name } }),
            &format!("another command has taken over the import into volume {name}"),
        )
    }
}

/// The source as a path, unless it is a server. No error quotes what could hold a password.
fn directory(source: &str) -> anyhow::Result<Option<&Path>> {
    let path = Path::new(source.strip_prefix("file://").unwrap_or(source));
    match source.split_once("://") {
        Some(("postgres" | "postgresql", _)) => Ok(None),
        _ if path.is_dir() => Ok(Some(path)),
        None if source.contains('=') => Ok(None),
        Some(("file", _)) | None if !source.contains('@') => {
            bail!(
                "--from {source} is not a directory that this user can reach; a running server is given as postgres://USER@HOST"
            )
        }
        _ => bail!("--from must be a data directory, or a URL that begins with postgres://"),
    }
}

fn print(args: &ImportArgs, value: &Value, text: &str) -> anyhow::Result<()> {
    print_result(&if args.to.json { format!("{value:#}") } else { text.to_owned() })
}

fn checked(args: &ImportArgs, bytes: u64) -> anyhow::Result<()> {
    let text =
        format!("the source ({}) can be imported into volume {}", size::format(bytes), args.volume);
    print(args, &json!({ "checked": { "name": args.volume, "bytes": bytes } }), &text)
}

/// Waits for a server on the new volume where there is to be one, and says how to connect.
fn serve(args: &ImportArgs, context: &Context, imported: &Imported) -> anyhow::Result<()> {
    let Imported { volume, previous, version, lsn, superuser, .. } = imported;
    let (name, cluster) = (&volume.name, &args.to.cluster);
    let layout =
        cluster.deployment()?.is_none().then(|| Layout::new(&cluster.dir.dir)).transpose()?;
    let start = || -> anyhow::Result<Option<u16>> {
        match (&layout, args.port) {
            (Some(layout), Some(port)) => {
                super::dev::serve::start(layout, name, port).map(|_| Some(port))
            }
            _ if previous.is_none() => Ok(None),
            (None, _) => wait_for_writer(&context.control, volume).map(|()| None),
            (Some(layout), None) => {
                wait_for_writer(&context.control, volume)?;
                let saved = layout.require()?;
                let served = saved
                    .served
                    .values()
                    .find(|served| served.volume == *name)
                    .map(|served| served.port);
                Ok(served.or((name == MAIN_VOLUME).then_some(saved.port)))
            }
        }
    };
    let started = start();
    let user = superuser.as_deref().unwrap_or("postgres");
    let url = started
        .as_ref()
        .ok()
        .copied()
        .flatten()
        .map(|port| format!("postgres://{user}@127.0.0.1:{port}/postgres"));

    let mut text = format!("imported PostgreSQL {version} into volume {name} at LSN {lsn}\n");
    if let Some(previous) = previous {
        text += &format!(
            "Its previous content is kept as {}; `sixfold volume rewind {name} --undo` returns to it.\n",
            previous.name
        );
    }
    text += &match (&url, &layout) {
        (Some(url), _) => format!("ready: {url}"),
        (None, Some(layout)) => format!(
            "Serve it with `sixfold dev serve {name} --port PORT --dir {}`.",
            layout.shell_word()
        ),
        (None, None) if previous.is_none() => {
            format!("Serve it with `sixfold compute --volume {name}`.")
        }
        (None, None) => String::new(),
    };
    let value = json!({ "imported": {
        "name": name,
        "id": volume.id.to_string(),
        "engine_version": version.to_string(),
        "lsn": lsn.to_string(),
        "previous": previous.as_ref().map(|old| json!({ "name": old.name, "id": old.id.to_string() })),
        "url": url,
    }});
    print(args, &value, &text)?;
    started
        .map(drop)
        .with_context(|| format!("volume {name} was imported, but its writer is not ready yet"))
}
