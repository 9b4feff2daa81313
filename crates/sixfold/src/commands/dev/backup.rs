//! Backup in a development cluster: where it goes, starting from one, and finishing it before the nodes stop.

use std::time::{Duration, Instant};

use admin::Terminal;
use admin::restore::{Method, Planned};
use anyhow::{Context as _, ensure};
use backup::bucket::Store;
use backup::{Location, Time, catalog};
use registry::Client;

use super::args::DevBackup;
use super::layout::{Layout, MAIN_VOLUME, OWN_BACKUP, Saved};
use super::saved_duration::SavedDuration;
use crate::output::say;

/// Longest wait for the backup when the cluster stops.
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Checks the options against the buckets, before anything is created.
pub(super) fn check(args: &DevBackup, before: Option<&Saved>) -> anyhow::Result<Option<Planned>> {
    if let Some(location) = args.backup.as_ref().and_then(|given| given.0.as_ref()) {
        let cluster = before.and_then(|saved| saved.cluster.as_ref()?.parse().ok());
        let is_known = before.is_some_and(|saved| saved.backup == Some(location.to_string()));
        let is_absent = matches!(location, Location::Directory(path) if !path.exists());
        // A bucket that is down must not keep an existing cluster from starting.
        if !is_known && !is_absent {
            catalog::check_owner(&Store::open(location)?, cluster)?;
        }
    }
    let Some(from) = &args.restore_from else { return Ok(None) };
    let volume = args.restore_volume.as_deref().unwrap_or(MAIN_VOLUME);
    Planned::new(None, from, volume, &args.target.target(), &Terminal).map(Some)
}

/// Applies the options. A new cluster backs up into its own directory.
pub(super) fn configure(args: &DevBackup, saved: &mut Saved, is_new: bool) {
    match &args.backup {
        Some(given) => saved.backup = given.0.as_ref().map(Location::to_string),
        None if is_new => saved.backup = Some(OWN_BACKUP.to_owned()),
        None => {}
    }
    saved.backup_retention = args.backup_retention.map(SavedDuration).or(saved.backup_retention);
}

/// Creates the cluster's volume from a backup.
pub(super) fn restore(planned: &Planned, saved: &Saved) -> anyhow::Result<()> {
    let control = Client::new(saved.control());
    ensure!(
        control.volumes()?.iter().all(|volume| volume.name != MAIN_VOLUME),
        "this cluster already has a database; omit --restore-from to start it, or choose another --dir"
    );
    planned.run(&control, MAIN_VOLUME, Method::Automatic, &Terminal)?;
    say(&planned.summary(MAIN_VOLUME));
    Ok(())
}

/// Waits until the backup has the last commits. The instances have stopped; the nodes have not.
pub(super) fn catch_up(layout: &Layout, saved: &Saved, give_up: &dyn Fn() -> bool) {
    let Some(url) = saved.backup_url(layout) else { return };
    let (stopped, begun) = (Time::now(), Instant::now());
    let control = Client::new(saved.control());
    let Ok(volumes) = control.volumes() else { return };
    let wait = || -> anyhow::Result<()> {
        let in_use = |name: &str| registry::NameSuffix::split(name).1.is_none();
        for volume in volumes.iter().filter(|of| of.initialized && in_use(&of.name)) {
            loop {
                let archivers = control.backup()?.archivers;
                let problem = archivers.into_iter().find(|status| status.volume == volume.id);
                if let Some(problem) = problem.and_then(|status| status.problem) {
                    anyhow::bail!(problem);
                }
                let bucket = Store::create(&url.parse().map_err(anyhow::Error::msg)?)?;
                let index = catalog::newest_index(&bucket, volume.id)?;
                if index.and_then(|index| index.latest_time()) >= Some(stopped) {
                    break;
                }
                let is_early = begun.elapsed() < CATCHES_UP_WITHIN && !give_up();
                is_early
                    .then_some(())
                    .with_context(|| format!("volume {} is behind", volume.name))?;
                std::thread::sleep(POLL_EVERY);
            }
        }
        Ok(())
    };
    if let Err(error) = wait() {
        say(&format!("the backup may lack the last commits until the next start: {error:#}"));
    }
}
