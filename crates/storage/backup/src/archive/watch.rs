//! Looks for a bucket's hazards now and then, since its configuration can change at any time (rule B38). The backup
//! goes on whatever is found.

use std::thread;
use std::time::{Duration, Instant};

use registry::BackupConfig;
use types::VolumeId;

use crate::bucket::{Hazards, Store};
use crate::catalog;

/// A look takes five to ten requests (rule B19).
const LOOK_EVERY: Duration = Duration::from_secs(1800);
/// While there is a danger, or the last look has failed.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(600);
/// A short retention makes both shorter, down to this.
const LOOK_EVERY_MIN: Duration = Duration::from_secs(5);
const STOPS_WITHIN: Duration = Duration::from_secs(1);

/// Passes the dangers and the warnings of each look to `report`.
pub(super) fn run(
    config: &BackupConfig,
    volume: VolumeId,
    is_stopped: impl Fn() -> bool,
    report: impl Fn(Vec<String>, Vec<String>),
) {
    let longest = (Duration::from_secs(config.retention_seconds) / 4).max(LOOK_EVERY_MIN);
    let mut due = Instant::now();
    while !is_stopped() {
        if Instant::now() >= due {
            let mut pause = LOOK_AGAIN_AFTER;
            // The archiver itself reports a store that fails.
            if let Ok(Hazards { mut dangers, lost, warnings }) = look(config, volume) {
                dangers.extend(lost.into_iter().map(|(_, why)| why));
                for danger in &dangers {
                    tracing::error!(%volume, danger, "the backup is in danger");
                }
                if dangers.is_empty() {
                    pause = LOOK_EVERY;
                }
                report(dangers, warnings);
            }
            due = Instant::now() + pause.min(longest);
        }
        thread::sleep(STOPS_WITHIN);
    }
}

/// With a store of its own, which has seen nothing of a rule that has since been removed.
fn look(config: &BackupConfig, volume: VolumeId) -> anyhow::Result<Hazards> {
    let store = Store::open(&config.url.parse().map_err(anyhow::Error::msg)?)?;
    let index = catalog::newest_index(&store, volume)?;
    Hazards::find(&store, index.as_ref().as_slice())
}
