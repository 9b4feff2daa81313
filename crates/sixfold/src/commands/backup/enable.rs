//! `sixfold backup enable`: turns backup on in an installation, or changes its settings.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use backup::bucket::Store;
use backup::{Target, Time};
use input::duration;
use registry::{BackupConfig, Client};
use serde_json::json;

use super::args::EnableArgs;
use crate::cli::backup::RETENTION_DEFAULT;
use crate::commands::host::secrets::hosts::Hosts;
use crate::commands::host::secrets::task::{Owner, Task};
use crate::commands::host::secrets::{Backup, Secrets};
use crate::output::progress::wait_for;
use crate::output::{print_result, say};
use admin::restore::index_for;

const CONFIGURED_WITHIN: Duration = Duration::from_secs(60);

pub(super) fn run(args: &EnableArgs) -> anyhow::Result<()> {
    let by_hand = "start `sixfold control` or `sixfold dev up` with --backup URL";
    let hosts = Hosts::survey(&args.to.cluster, by_hand)?;
    let (control, location) = (&hosts.control, &args.location);
    let (known, running) = (hosts.backup(), control.backup()?.config);
    if let Some(running) = &running {
        ensure!(
            args.may_move || running.url == location.to_string(),
            "backups go to {}; with --move they start again at {location}, and earlier moments and snapshots can \
             then be restored only with `sixfold restore --from`",
            running.url
        );
    }
    let seconds = running.map(|config| config.retention_seconds);
    let seconds = seconds.or(known.map(|backup| backup.retention_seconds));
    let retention = args.settings.backup_retention.or(seconds.map(Duration::from_secs));
    let s3 = args.settings.s3(location, known)?;
    let mut backup = Backup::new(location.clone(), retention.unwrap_or(RETENTION_DEFAULT), s3);
    // New settings for the same location must lead to the same store, even with --move: the running archivers
    // would carry their indexes over to another server.
    let starts_again =
        |known: &Backup| args.may_move && known.s3.endpoint() == backup.s3.endpoint();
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
    hosts.apply(&Secrets { backup: Some(backup.clone()), master_key: None })?;
    let volumes = observe(control, &backup)
        .context("every host has the settings, but the backup does not work yet")?;

    let retention = Duration::from_secs(backup.retention_seconds);
    if args.to.json {
        let volumes = volumes
            .iter()
            .map(|(name, time)| json!({ "name": name, "latest_time": time.to_string() }));
        let enabled = json!({
            "url": location.to_string(),
            "retention_seconds": retention.as_secs(),
            "volumes": volumes.collect::<Vec<_>>(),
        });
        return print_result(&format!("{enabled:#}"));
    }
    let mut text =
        format!("backups go to {location}, and are kept for {}\n", duration::format(retention));
    text.extend(
        volumes.iter().map(|(name, time)| format!("volume {name} is restorable up to {time}\n")),
    );
    print_result(&text)
}

/// Waits until the control plane has the settings, and every volume in use has a restorable moment from after that.
fn observe(control: &Client, backup: &Backup) -> anyhow::Result<Vec<(String, Time)>> {
    let wanted = BackupConfig::new(backup.location.to_string(), backup.retention_seconds);
    wait_for(CONFIGURED_WITHIN, || {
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
            &admin::Terminal,
        );
        let index = index.with_context(|| format!("volume {}", volume.name))?;
        let latest = index.latest_time().filter(|time| *time >= since).with_context(|| {
            format!("volume {} has no restorable moment; see `sixfold backup status`", volume.name)
        })?;
        reached.push((volume.name, latest));
    }
    Ok(reached)
}
