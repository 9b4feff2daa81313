//! A major upgrade: export, `pg_upgrade`, import, and a switch of the volume's name (rule M8).
//!
//! It is rehearsed on the system catalogs while the database runs. Writes stop only for the real run, under a lease
//! that ends with this process.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use compute::server::files::write_file;
use pgwal::Version;
use registry::{NameSuffix, ProblemCode, Suspend, VolumeInfo};
use types::VolumeId;

use crate::checks::{self, facts::Facts};
use crate::context::Context;
use crate::export::snapshot::Snapshot;
use crate::import::directory::Directory;
use crate::import::target::Staging;
use crate::programs::Programs;
use crate::workspace::{Workspace, hand_over, list};

const RENEW_EVERY: Duration = Duration::from_secs(1);
/// Room for the new cluster's catalogs and WAL, and the schema dumps.
const NEW_CLUSTER_BYTES: u64 = 128 << 20;
/// The settings of the servers that `pg_upgrade` starts: what the old one needs to start, and what the schema needs.
const NEEDED_TO_START: [&str; 4] = [
    "max_prepared_transactions",
    "max_replication_slots",
    "max_active_replication_origins",
    "track_commit_timestamp",
];
const NEEDED_BY_SCHEMA: [&str; 2] = ["shared_preload_libraries", "max_locks_per_transaction"];
/// The copies must not act: a subscription would confirm changes that the volume never gets, and an extension's worker
/// would run its jobs a second time.
const NO_WORKERS: &str = "max_logical_replication_workers = 0\nmax_worker_processes = 0\n";
/// Lines of each of `pg_upgrade`'s reports that an error shows.
const LINES_SHOWN: usize = 15;

/// A finished upgrade.
#[derive(Debug)]
#[non_exhaustive]
pub struct Upgraded {
    /// The new volume.
    pub volume: VolumeInfo,
    /// The old one, under the name that it has now.
    pub previous: VolumeInfo,
    /// The old major version.
    pub from: Version,
    /// When the old volume stopped taking writes.
    pub suspended: Instant,
}

/// Rehearses the upgrade of volume `name`, and changes nothing.
///
/// # Errors
/// What would make it fail.
pub fn check(context: &Context, name: &str, to: Version) -> anyhow::Result<()> {
    let workspace = Workspace::new(context, "upgrade", name)?;
    Upgrade::new(context, &workspace, name, to)?.rehearse().map(drop)
}

/// Upgrades volume `name` to a later major version.
///
/// # Errors
/// When a check or `pg_upgrade` fails, or storage does. The volume is then unchanged and takes writes again.
pub fn upgrade(context: &Context, name: &str, to: Version) -> anyhow::Result<Upgraded> {
    let workspace = Workspace::new(context, "upgrade", name)?;
    let upgrade = Upgrade::new(context, &workspace, name, to)?;
    let superuser = upgrade.rehearse()?;

    context.say(&format!("stopping writes to volume {name}"));
    let (suspended, lease) = (Instant::now(), Lease::take(context, upgrade.volume.id)?);
    let new = upgrade
        .run(&lease.volume, &superuser)
        .with_context(|| format!("volume {name} was not upgraded, and takes writes again"))?;
    context.say("switching to the new volume");
    let previous = lease.switch(new.id).map_err(|error| {
        // After any other failure the switch may yet happen.
        let code = error.downcast_ref().and_then(registry::Error::code);
        if code != Some(ProblemCode::Changed) {
            return error.context("`sixfold volume list` shows whether the name has moved");
        }
        context.discard_or_warn(new.id);
        error.context(format!("volume {name} was not upgraded"))
    })?;
    let volume = context.ask("read the new volume", |control| control.volume(new.id))?;
    Ok(Upgraded { volume, previous, from: upgrade.old.version, suspended })
}

struct Upgrade<'a> {
    context: &'a Context,
    volume: VolumeInfo,
    old: Programs<'a>,
    new: Programs<'a>,
}

impl<'a> Upgrade<'a> {
    fn new(
        context: &'a Context,
        workspace: &'a Workspace<'_>,
        name: &str,
        to: Version,
    ) -> anyhow::Result<Upgrade<'a>> {
        let (volume, from) = context.database(name)?;
        ensure!(
            !name.contains('.'),
            "volume {name} is not in use; upgrade {} instead",
            NameSuffix::split(name).0
        );
        ensure!(from != to, "volume {name} already runs PostgreSQL {to}");
        ensure!(
            from < to,
            "volume {name} runs PostgreSQL {from} and cannot go back to {to}; to undo an upgrade, use `sixfold volume rewind {name} --undo`"
        );
        let (old, new) =
            (Programs::find(context, workspace, from)?, Programs::find(context, workspace, to)?);
        context.check_replaceable(&volume, to)?;
        Ok(Upgrade { context, volume, old, new })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.old.workspace.join(name)
    }

    /// Runs the checks, ours and `pg_upgrade`'s, and leaves an empty new cluster. Returns the bootstrap superuser.
    fn rehearse(&self) -> anyhow::Result<String> {
        let context = self.context;
        context.say(&format!(
            "checking the upgrade from PostgreSQL {} to {}",
            self.old.version, self.new.version
        ));
        let mut snapshot = Snapshot::take(context, &self.volume, &self.path("old"))?;
        checks::local_space(
            context,
            &context.work_dir,
            snapshot.bytes_needed() + NEW_CLUSTER_BYTES,
        )?;
        checks::storage_space(context, &self.volume, snapshot.bytes())?;
        snapshot.copy_catalogs()?;
        let (settings, control, pgdata) =
            (snapshot.settings(), snapshot.control.clone(), snapshot.pgdata.clone());
        drop(snapshot);

        self.configure(&pgdata, &settings.file_of(&NEEDED_TO_START))?;
        let mut facts = Facts::of_copy(&self.old, &pgdata)?;
        facts.libraries.extend(settings.libraries());
        checks::host(&facts, &self.new)?;
        checks::warn(
            context,
            "after the upgrade, enable and refresh these subscriptions",
            &facts.subscriptions,
        );

        let mut arguments = vec![
            format!("--username={}", facts.superuser),
            format!("--wal-segsize={}", control.wal_segment_size >> 20),
        ];
        match control.dialect().checksums {
            true => arguments.push("--data-checksums".to_owned()),
            false if self.new.version >= Version::V18 => {
                arguments.push("--no-data-checksums".to_owned())
            }
            false => {}
        }
        self.new.initdb(&self.path("new"), &arguments)?;
        self.pg_upgrade(&pgdata, &settings, &facts.superuser, &["--check"])?;
        fs::remove_dir_all(self.path("old")).context("cannot remove the copy of the catalogs")?;
        Ok(facts.superuser)
    }

    /// Upgrades a copy of the suspended volume, and imports the result.
    fn run(&self, volume: &VolumeInfo, superuser: &str) -> anyhow::Result<VolumeInfo> {
        let context = self.context;
        let mut snapshot = Snapshot::take(context, volume, &self.path("old"))?;
        context.say(&format!("exporting {}", input::size::format(snapshot.bytes())));
        snapshot.copy_all()?;
        let (settings, mut stored, pgdata) =
            (snapshot.settings(), snapshot.stored_settings(), snapshot.pgdata.clone());
        drop(snapshot);
        stored.keep_accepted(&self.new)?;

        context.say("running pg_upgrade");
        let jobs = std::thread::available_parallelism().map_or(1, usize::from).min(8);
        self.pg_upgrade(&pgdata, &settings, superuser, &["--no-sync", &format!("--jobs={jobs}")])?;
        context.say("importing the result");
        let staging = Staging {
            name: format!("{}{}", volume.name, NameSuffix::Upgrading),
            group_bytes: Some(volume.group_bytes),
        };
        Directory::open(&self.path("new"))?.import(context, &staging, &stored)
    }

    fn configure(&self, pgdata: &Path, settings: &str) -> anyhow::Result<()> {
        write_file(&pgdata.join("postgresql.auto.conf"), settings.as_bytes())?;
        hand_over(self.context, self.old.workspace)
    }

    fn pg_upgrade(
        &self,
        old: &Path,
        settings: &crate::settings::Settings,
        superuser: &str,
        options: &[&str],
    ) -> anyhow::Result<()> {
        let (new, of_schema) = (self.path("new"), settings.file_of(&NEEDED_BY_SCHEMA) + NO_WORKERS);
        write_file(&new.join("postgresql.auto.conf"), of_schema.as_bytes())?;
        self.configure(
            old,
            &format!("fsync = off\n{}{of_schema}", settings.file_of(&NEEDED_TO_START)),
        )?;
        let mut command = self.new.command("pg_upgrade");
        command.args(["--link", &format!("--username={superuser}")]).args(options);
        command.arg("--old-bindir").arg(&self.old.bin).arg("--new-bindir").arg(&self.new.bin);
        command
            .arg("--old-datadir")
            .arg(old)
            .arg("--new-datadir")
            .arg(&new)
            .arg("--socketdir")
            .arg(self.old.workspace);
        // The workspace is about to go, so the error quotes the reports that pg_upgrade refers to.
        self.new.run(&mut command).map(drop).map_err(|error| {
            let said = format!("{error:#}");
            anyhow!("{said}{}", reports(&new.join("pg_upgrade_output.d"), &said))
        })
    }
}

/// The ends of the files below `path` that `said` names.
fn reports(path: &Path, said: &str) -> String {
    if let Ok(names) = list(path) {
        return names.iter().map(|name| reports(&path.join(name), said)).collect();
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let Some(text) = fs::read(path).ok().filter(|_| said.contains(&*name)) else {
        return String::new();
    };
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    format!("\n{name}:\n  {}", lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n  "))
}

/// Keeps every instance from opening a volume, until it is dropped (`control` C70).
struct Lease<'a> {
    context: &'a Context,
    /// The volume in the epoch that fenced its writer, which identifies the lease.
    volume: VolumeInfo,
    renewer: Option<(SyncSender<()>, JoinHandle<()>)>,
}

impl<'a> Lease<'a> {
    fn take(context: &'a Context, id: VolumeId) -> anyhow::Result<Lease<'a>> {
        let volume = context
            .ask("stop the volume's writer", |control| control.suspend(id, &Suspend::Begin))?;
        let (control, renewal) = (context.control.clone(), Suspend::Renew { epoch: volume.epoch });
        let (stop, stopped) = sync_channel(0);
        let renewer = std::thread::Builder::new().name("lease".to_owned()).spawn(move || {
            while stopped.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                // The switch is refused if the lease has lapsed.
                control.suspend(id, &renewal).ok();
            }
        })?;
        Ok(Lease { context, volume, renewer: Some((stop, renewer)) })
    }

    /// Moves the name to volume `to`; returns the old volume.
    fn switch(self, to: VolumeId) -> anyhow::Result<VolumeInfo> {
        let request = Suspend::Switch { epoch: self.volume.epoch, to };
        self.context
            .ask("switch to the new volume", |control| control.suspend(self.volume.id, &request))
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        if let Some((stop, renewer)) = self.renewer.take() {
            drop(stop);
            renewer.join().ok();
        }
        // Otherwise it lapses by itself.
        self.context
            .control
            .suspend(self.volume.id, &Suspend::End { epoch: self.volume.epoch })
            .ok();
    }
}
