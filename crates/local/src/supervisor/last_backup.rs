//! Finishes the backup before a development cluster's nodes stop.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use backup::bucket::Store;
use backup::{Time, catalog};
use registry::Client;
use system::say;

use crate::directory::layout::Layout;
use crate::directory::saved::Saved;

/// Longest wait for the backup when the cluster stops.
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Waits until the backup has the last commits. The instances have stopped; the nodes have not.
pub(crate) fn catch_up(layout: &Layout, saved: &Saved, give_up: &dyn Fn() -> bool) {
    let Some(url) = saved.backup_url(layout) else { return };
    let (stopped, begun) = (Time::now(), Instant::now());
    let control = Client::new(saved.control());
    let Ok(volumes) = control.volumes() else { return };
    for volume in &volumes {
        control.request_backup(volume.id).ok(); // the wait reports a backup that stays behind
    }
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
