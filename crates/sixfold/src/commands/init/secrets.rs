//! Backup and encryption as options of `sixfold init`, and their part in setting up a host.

use anyhow::{Context as _, ensure};
use backup::Location;
use clap::Args;
use encryption::MasterKeys;
use env::{RealDisk, recipes};
use registry::Client;
use serde_json::json;

use super::args::SetupArgs;
use super::plan::{Host, Plan};
use super::systemd;
use crate::cli::backup::{BackupArgs, OFF, RETENTION_DEFAULT};
use crate::cli::master_key::MasterKeyArgs;
use crate::cli::security::act_as_given;
use crate::commands::host::remote::RemoteHost;
use crate::commands::host::secrets::files::Files;
use crate::commands::host::secrets::task::{Owner, Task};
use crate::commands::host::secrets::{Backup, MasterKey, Secrets};
use crate::commands::host::service::secrets::SECRETS;
use crate::commands::services::paths::Paths;
use crate::output::say;

#[derive(Debug, Args)]
pub(crate) struct SecretArgs {
    /// Back up every volume to s3://BUCKET/PREFIX, or to file:///PATH on a file system that all hosts share [default:
    /// off until `sixfold backup enable`].
    #[arg(long, value_name = "URL")]
    backup: Option<Location>,
    #[command(flatten)]
    backup_settings: BackupArgs,
    /// Encrypt storage and backups with a new master key; --master-key-file or --master-key-command use yours instead
    /// [default: off until `sixfold key enable`].
    #[arg(long)]
    encrypt: bool,
    #[command(flatten)]
    master_key: MasterKeyArgs,
}

impl SecretArgs {
    /// What the options ask for, checked on this host. Of an installation that exists, they must ask for nothing new.
    pub fn resolve(&self, files: &Files<'_>) -> anyhow::Result<Secrets> {
        ensure!(
            self.backup.is_some() || self.backup_settings.is_empty(),
            "--backup-retention and --s3-settings need --backup"
        );
        let given = self.master_key.source().as_ref().map(MasterKey::from_source).transpose()?;
        let join_file = files.paths.join_file();
        if join_file.exists() {
            let known = Plan::read(&join_file)?.secrets;
            self.check_unchanged(&known, given.as_ref())?;
            return Ok(known);
        }
        let master_key = match given {
            None if self.encrypt => {
                files.master_key()?.or_else(|| Some(MasterKey::of(&MasterKeys::generate())))
            }
            given => given,
        };
        let backup = self.backup.as_ref().map(|location| {
            let s3 = self.backup_settings.s3(location, None)?;
            let retention = self.backup_settings.backup_retention.unwrap_or(RETENTION_DEFAULT);
            anyhow::Ok(Backup::new(location.clone(), retention, s3))
        });
        let secrets = Secrets { backup: backup.transpose()?, master_key };
        check(files, &secrets, true)?;
        Ok(secrets)
    }

    fn check_unchanged(&self, known: &Secrets, key: Option<&MasterKey>) -> anyhow::Result<()> {
        if let Some(location) = &self.backup {
            let is_same = |backup: &Backup| {
                let settings = &self.backup_settings;
                backup.location == *location
                    && settings.s3(location, Some(backup)).is_ok_and(|s3| s3 == backup.s3)
                    && settings
                        .backup_retention
                        .is_none_or(|time| time.as_secs() == backup.retention_seconds)
            };
            ensure!(
                known.backup.as_ref().is_some_and(is_same),
                "this host is set up already, with other backup settings; change them with `sixfold backup \
                 enable {location}`"
            );
        }
        ensure!(
            key.is_none_or(|key| known.master_key.as_ref() == Some(key))
                && (known.master_key.is_some() || !self.encrypt),
            "this host is set up already, without that master key; use `sixfold key enable`"
        );
        Ok(())
    }
}

/// The files of the host that is being set up.
pub(crate) fn files<'a>(args: &SetupArgs, paths: &'a Paths) -> Files<'a> {
    Files { paths, has_systemd: paths.is_system && !args.no_systemd && systemd::is_running() }
}

/// Checks a join file's settings on this host. One that has joined before keeps its own, which may be newer.
pub(crate) fn adopt(files: &Files<'_>, plan: &mut Plan) -> anyhow::Result<()> {
    let own = files.paths.join_file();
    if !own.exists() {
        return check(files, &plan.secrets, false);
    }
    plan.secrets = Plan::read(&own)?.secrets;
    Ok(())
}

/// Checks that the backup and the key work on this host, before any of its files are written.
fn check(files: &Files<'_>, secrets: &Secrets, is_first: bool) -> anyhow::Result<()> {
    if files.has_systemd {
        // The checks run as that user.
        systemd::create_user()?;
    }
    if let Some(key) = &secrets.master_key {
        Task::CheckKey(key.clone()).run(files)?;
        ensure!(
            files.master_key()?.is_none_or(|own| own == *key),
            "{} holds another master key, and data may depend on it; move it away",
            files.paths.etc.display()
        );
    }
    secrets.backup.iter().try_for_each(|backup| check_backup(files, backup, is_first))
}

fn check_backup(files: &Files<'_>, backup: &Backup, is_first: bool) -> anyhow::Result<()> {
    say(&format!("checking {}", backup.describe()));
    let owner = if is_first { Owner::Nobody } else { Owner::Anybody };
    let checked = Task::CheckBackup { backup: backup.clone(), owner, is_first }.run(files);
    checked.map(drop).context("the backup location cannot be used, so this host was not set up")
}

/// Writes this host's settings, once it has its identity, and returns them. A join file may be older than the last change,
/// so a host that stores nothing yet takes those of a running host instead.
pub(super) fn install(files: &Files<'_>, plan: &Plan, host: &Host) -> anyhow::Result<Secrets> {
    let paths = files.paths;
    let has_store = |node: &String| paths.data.join(node).join("identity.json").exists();
    let mut secrets = plan.secrets.clone();
    if !host.nodes().iter().any(has_store) {
        act_as_given(None, Some(&paths.config("agent")))?;
        let ask = |other: &Host| {
            let remote = RemoteHost::new(other.name.as_str(), other.zone.as_str(), other.address);
            remote.get::<Secrets>(SECRETS).ok()
        };
        if let Some(current) = plan.hosts.iter().filter(|other| *other != host).find_map(ask) {
            secrets.backup = current.backup.or(secrets.backup);
            secrets.master_key = current.master_key.or(secrets.master_key);
        }
    }
    if secrets == plan.secrets {
        return files.complete(&secrets).map(|()| secrets);
    }
    say(
        "the backup settings or the master key have changed since this join file; using the present ones",
    );
    secrets.backup.iter().try_for_each(|backup| check_backup(files, backup, false))?;
    files.change(&secrets)?.write()?;
    let text = format!("{:#}\n", json!(Plan { secrets: secrets.clone(), ..plan.clone() }));
    recipes::replace(&RealDisk, &paths.join_file(), text.as_bytes())?;
    Ok(secrets)
}

/// Says what the operator still has to do. Without `control`, the control plane is not running yet.
pub(super) fn remind(secrets: &Secrets, control: Option<&Client>) {
    if let Some(key) = &secrets.master_key {
        say(key.reminder());
    }
    let running = control.and_then(|control| control.backup().ok()?.config);
    match (&secrets.backup, running) {
        (None, None) => say(&format!("warning: {OFF}")),
        (Some(_), None) => {}
        (Some(own), Some(running))
            if own.location.to_string() == running.url
                && own.retention_seconds == running.retention_seconds => {}
        (_, Some(running)) => say(&format!(
            "warning: this host has other backup settings than the installation; run `sixfold backup enable {}`",
            running.url
        )),
    }
}
