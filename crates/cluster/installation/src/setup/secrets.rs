//! Backup and encryption as options of `sixfold init`, and their part in setting up a host.

use admin::backups::OFF;
use anyhow::{Context as _, ensure};
use encryption::MasterKeys;
use registry::Client;
use serde_json::json;
use system::say;

use super::options::{InitOptions, SetupOptions};
use crate::client::remote::RemoteHost;
use crate::client::secrets::SECRETS;
use crate::host::identity::act_as_given;
use crate::host::paths::Paths;
use crate::host::plan::{Host, Plan};
use crate::host::secrets::backup_options::RETENTION_DEFAULT;
use crate::host::secrets::files::Files;
use crate::host::secrets::task::{Owner, Task, warn_about};
use crate::host::secrets::values::{Backup, MasterKey, Secrets};
use crate::services::systemd;

impl InitOptions {
    /// What the options ask for, checked on this host. Of an installation that exists, they must ask for nothing new.
    pub(crate) fn resolve_secrets(&self, files: &Files<'_>) -> anyhow::Result<Secrets> {
        ensure!(
            self.backup.is_some() || self.backup_settings.is_empty(),
            "--backup-retention and --s3-settings need --backup"
        );
        let given = self.master_key.as_ref().map(MasterKey::from_source).transpose()?;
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
            let retention = self.backup_settings.retention.unwrap_or(RETENTION_DEFAULT);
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
                        .retention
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
pub(crate) fn files<'a>(options: &SetupOptions, paths: &'a Paths) -> Files<'a> {
    Files { paths, has_systemd: paths.is_system && !options.no_systemd && systemd::is_running() }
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
    checked.context("the backup location cannot be used, so this host was not set up")?;
    warn_about(backup);
    Ok(())
}

/// Writes this host's settings, once it has its identity, and returns them. A join file may be older than the last change,
/// so a host that stores nothing yet takes those of a running host instead.
pub(crate) fn install(files: &Files<'_>, plan: &Plan, host: &Host) -> anyhow::Result<Secrets> {
    let paths = files.paths;
    let has_store = |node: &String| paths.data.join(node).join("identity.json").exists();
    let mut secrets = plan.secrets.clone();
    if !host.nodes().iter().any(has_store) {
        act_as_given(None, Some(&paths.config("agent")))?;
        let ask = |other| RemoteHost::planned(other).get::<Secrets>(SECRETS).ok();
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
    durable::replace(&paths.join_file(), text)?;
    Ok(secrets)
}

/// Says what the operator still has to do. Without `control`, the control plane is not running yet.
pub(crate) fn remind(secrets: &Secrets, control: Option<&Client>) {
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
