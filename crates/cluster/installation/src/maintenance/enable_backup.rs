//! `sixfold backup enable`: turns backup on in an installation, or changes its settings.

use std::time::Duration;

use admin::restore::index_for;
use admin::{Terminal, wait_for};
use anyhow::{Context as _, ensure};
use backup::bucket::Store;
use backup::{Location, Target, Time};
use registry::{BackupConfig, Client};
use system::say;

use super::secrets::Hosts;
use crate::host::secrets::backup_options::{BackupOptions, RETENTION_DEFAULT};
use crate::host::secrets::task::{Owner, Task, warn_about};
use crate::host::secrets::values::{Backup, Secrets};

const CONFIGURED_WITHIN: Duration = Duration::from_secs(60);

/// A backup that works.
#[derive(Debug)]
#[non_exhaustive]
pub struct BackupEnabled {
    /// How far back any moment can be restored.
    pub retention: Duration,
    /// Each volume in use, with its latest restorable moment.
    pub volumes: Vec<(String, Time)>,
}

/// Gives every host the settings, and waits until every volume can be restored. `control` is `None` for a development
/// cluster, which is refused. With `may_move`, the backup may start again at another location.
pub fn enable_backup(
    control: Option<&str>,
    location: &Location,
    options: &BackupOptions,
    may_move: bool,
) -> anyhow::Result<BackupEnabled> {
    let by_hand = "start `sixfold control` or `sixfold dev up` with --backup URL";
    let hosts = Hosts::survey(control, by_hand)?;
    let control = &hosts.control;
    let (known, running) = (hosts.backup(), control.backup()?.config);
    if let Some(running) = &running {
        ensure!(
            may_move || running.url == location.to_string(),
            "backups go to {}; with --move they start again at {location}, and earlier moments and snapshots can \
             then be restored only with `sixfold restore --from`",
            running.url
        );
    }
    let seconds = running.map(|config| config.retention_seconds);
    let seconds = seconds.or(known.map(|backup| backup.retention_seconds));
    let retention = options.retention.or(seconds.map(Duration::from_secs));
    let s3 = options.s3(location, known)?;
    let mut backup = Backup::new(location.clone(), retention.unwrap_or(RETENTION_DEFAULT), s3);
    // New settings for the same location must lead to the same store, even with --move: the running archivers
    // would carry their indexes over to another server.
    let starts_again = |known: &Backup| may_move && known.s3.endpoint() == backup.s3.endpoint();
    let same = known.filter(|known| known.location == *location && !starts_again(known));
    if let Some(same) = same {
        backup.marker.clone_from(&same.marker);
    }

    say(&format!("checking {} from every host", backup.describe()));
    let owner = Owner::Cluster(control.topology()?.cluster);
    let check = |is_first: bool| Task::CheckBackup {
        backup: backup.clone(),
        owner,
        is_first: is_first && same.is_none(),
    };
    hosts.run_everywhere(check).context("nothing was changed")?;
    warn_about(&backup);
    hosts.apply(&Secrets { backup: Some(backup.clone()), master_key: None })?;
    let volumes = observe(control, &backup)
        .context("every host has the settings, but the backup does not work yet")?;

    Ok(BackupEnabled { retention: Duration::from_secs(backup.retention_seconds), volumes })
}

/// Waits until the control plane has the settings, and every volume in use has a restorable moment from after that.
fn observe(control: &Client, backup: &Backup) -> anyhow::Result<Vec<(String, Time)>> {
    let wanted = BackupConfig::new(backup.location.to_string(), backup.retention_seconds);
    wait_for(CONFIGURED_WITHIN, &Terminal, || {
        let other = "the control plane reports other settings; is --backup on its command line?";
        Ok((control.backup()?.config.as_ref() != Some(&wanted)).then(|| other.to_owned()))
    })?;
    let (bucket, since) = (Store::open_with(&backup.location, &backup.s3)?, Time::now());
    let mut reached = Vec::new();
    for volume in control.volumes()? {
        if !volume.initialized || registry::NameSuffix::split(&volume.name).1.is_some() {
            continue;
        }
        say(&format!("waiting for the backup of volume {}", volume.name));
        let index = index_for(
            &bucket,
            Some(control),
            &volume.id.to_string(),
            &Target::Time(since),
            &Terminal,
        );
        let index = index.with_context(|| format!("volume {}", volume.name))?;
        let latest = index.latest_time().filter(|time| *time >= since).with_context(|| {
            format!("volume {} has no restorable moment; see `sixfold backup status`", volume.name)
        })?;
        reached.push((volume.name, latest));
    }
    Ok(reached)
}
