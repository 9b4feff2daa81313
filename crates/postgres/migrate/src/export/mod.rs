//! Writes a volume out as a data directory for a stock server.
//!
//! The directory is built in a subdirectory and moved up. `PG_VERSION` comes last, so no server starts on an unfinished
//! export, and the next export may clear one (rule M6).

pub(crate) mod snapshot;
mod workers;

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use compute::server::files::{make_directory, write_file};
use pgwal::Version;
use rustix::fs::{FlockOperation, flock};
use types::Lsn;

use crate::checks;
use crate::context::Context;
use crate::workspace::{hand_over, list, remove_entries};
use snapshot::Snapshot;

const UNFINISHED: &str = "sixfold-export.unfinished";
const TABLESPACES: &str = "tablespaces";
/// What a file system of its own has in its root.
const LOST_AND_FOUND: &str = "lost+found";
const SAFE: [(&str, &str); 4] = [
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("listen_addresses", "localhost"),
    ("unix_socket_permissions", "0700"),
];

/// A finished export.
#[derive(Debug)]
#[non_exhaustive]
pub struct Exported {
    /// The data directory.
    pub directory: PathBuf,
    /// PostgreSQL's major version.
    pub version: Version,
    /// How far the volume's WAL is included.
    pub lsn: Lsn,
    /// The size of the relations.
    pub bytes: u64,
}

/// Writes every commit of volume `name` that was acknowledged before the call to the directory `to`.
///
/// # Errors
/// When the directory is not empty or too small, or storage fails. Nothing is left in it then.
pub fn export(context: &Context, name: &str, to: &Path) -> anyhow::Result<Exported> {
    let (volume, version) = context.database(name)?;
    let (directory, (lsn, bytes)) = fill(context, to, "PG_VERSION", |unfinished| {
        let to = unfinished.parent().unwrap_or(unfinished);
        let mut snapshot = Snapshot::take(context, &volume, unfinished)?;
        checks::local_space(context, to, snapshot.bytes_needed())?;
        context.say(&format!(
            "exporting {} of PostgreSQL {version}",
            input::size::format(snapshot.bytes())
        ));
        snapshot.copy_all()?;
        write_settings(context, &snapshot)?;
        move_tablespaces(&snapshot.pgdata, to)?;
        Ok((snapshot.pgdata.clone(), (snapshot.end, snapshot.bytes())))
    })?;
    Ok(Exported { directory, version, lsn, bytes })
}

/// Fills `to` with a data directory of any engine. `write` creates that below the directory that it is given, and returns
/// its path. No server starts without the entry `last`. Returns the canonical form of `to`.
///
/// # Errors
/// When the directory is not empty, or `write` fails. Nothing is left in it then.
pub fn fill<T>(
    context: &Context,
    to: &Path,
    last: &str,
    write: impl FnOnce(&Path) -> anyhow::Result<(PathBuf, T)>,
) -> anyhow::Result<(PathBuf, T)> {
    let cannot = || format!("cannot use {} as --to", to.display());
    let is_new = !to.exists();
    durable::create_dir_all(to).with_context(cannot)?;
    let to = to.canonicalize().with_context(cannot)?;
    let lock = File::open(&to).with_context(cannot)?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)
        .ok()
        .with_context(|| format!("another export is writing to {}", to.display()))?;
    let names = list(&to)?;
    let has = |name: &str| names.iter().any(|found| found == name);
    ensure!(
        names.iter().all(|name| name == LOST_AND_FOUND) || has(UNFINISHED) && !has(last),
        "{} is not empty; choose a new or empty directory",
        to.display()
    );
    clear(&to)?;

    let attempt = || -> anyhow::Result<T> {
        make_directory(&to)?;
        make_directory(&to.join(UNFINISHED))?;
        let (data, result) = write(&to.join(UNFINISHED))?;
        publish(context, &data, (&to, &lock), last).map(|()| result)
    };
    let result = attempt().inspect_err(|_| {
        let cleared =
            clear(&to).and_then(|()| Ok(is_new.then(|| fs::remove_dir(&to)).transpose()?));
        if let Err(error) = cleared {
            context.say(&format!("warning: {error:#}"));
        }
    })?;
    Ok((to, result))
}

/// Removes an unfinished export; what marks it as one goes last.
fn clear(to: &Path) -> anyhow::Result<()> {
    remove_entries(to, &[LOST_AND_FOUND, UNFINISHED])?;
    remove_entries(to, &[LOST_AND_FOUND])
}

fn write_settings(context: &Context, snapshot: &Snapshot<'_>) -> anyhow::Result<()> {
    let (mut settings, left_out) = snapshot.portable_settings();
    if !left_out.is_empty() {
        context
            .say(&format!("settings that stay with the volume's hosts: {}", left_out.join(", ")));
    }
    SAFE.iter().for_each(|(name, value)| settings.set(name, value));
    workers::hold(context, snapshot, &mut settings);
    let (configured, altered) = settings.files();
    write_file(
        &snapshot.pgdata.join("postgresql.conf"),
        format!("# Written by sixfold export.\n{configured}").as_bytes(),
    )?;
    write_file(&snapshot.pgdata.join("postgresql.auto.conf"), altered.as_bytes())
}

fn move_into(to: &Path, from: &Path, name: &str) -> anyhow::Result<()> {
    // volatile: `publish` syncs the whole export before it counts as finished
    fs::rename(from, to.join(name)).with_context(|| format!("cannot move {}", from.display()))
}

fn move_tablespaces(pgdata: &Path, to: &Path) -> anyhow::Result<()> {
    let tablespaces = list(&pgdata.join("pg_tblspc"))?;
    if !tablespaces.is_empty() {
        move_into(to, &pgdata.with_file_name(TABLESPACES), TABLESPACES)?;
    }
    for oid in tablespaces {
        let link = pgdata.join("pg_tblspc").join(&oid);
        let linked =
            fs::remove_file(&link).and_then(|()| symlink(to.join(TABLESPACES).join(oid), &link));
        linked.with_context(|| format!("cannot link {}", link.display()))?;
    }
    Ok(())
}

/// Moves the data directory up into `to`, durably.
fn publish(
    context: &Context,
    data: &Path,
    (to, directory): (&Path, &File),
    last: &str,
) -> anyhow::Result<()> {
    for name in list(data)?.iter().filter(|name| *name != last) {
        move_into(to, &data.join(name), name)?;
    }
    hand_over(context, to)?;
    let cannot = || format!("cannot sync {}", to.display());
    rustix::fs::syncfs(directory).with_context(cannot)?;
    move_into(to, &data.join(last), last)?;
    fs::remove_dir_all(to.join(UNFINISHED))?;
    directory.sync_all().with_context(cannot)
}
