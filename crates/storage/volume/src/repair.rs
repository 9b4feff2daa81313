//! A volume written by nobody, opened for its copies' sake: a writer without a server and without a record.
//!
//! - D40: it keeps the timeline, and says nothing but what every writer says of its volume again and again. So copies
//!   learn up to where they have to be complete, and places are handed over.

use std::sync::Arc;
use std::time::{Duration, Instant};

use link::Party;
use protocol::Timelines;
use registry::{Filled, VolumeInfo};
use types::{Epoch, Timeline};

use crate::metrics::LogMetrics;
use crate::open::recover::{Means, recover};
use crate::state::{Positions, VolumeState};
use crate::write::log::VolumeLog;

/// Between two looks at how far the copies are.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Opens the volume and stays its writer until `means.stop` says so. `hand_over` takes which joining nodes are whole
/// in this epoch, and gives the volume as it is then.
///
/// # Errors
/// When somebody else opens it, or it cannot be opened.
pub fn repair_idle(
    volume: &VolumeInfo,
    party: &Party,
    means: Means<'_>,
    hand_over: &dyn Fn(u64, &[Filled]) -> anyhow::Result<VolumeInfo>,
) -> anyhow::Result<()> {
    let (stop, timelines) = (means.stop, Timelines::KeepOr(Timeline(1)));
    let opened = recover(means, Some(volume.epoch), timelines, party)?;
    let (info, positions) = (&opened.info, Positions::of(&opened.opened));
    let shared = Arc::new(VolumeState::new(info.id, Epoch(info.epoch), positions));
    let metrics = LogMetrics::default();
    let (links, found) = (opened.links, opened.opened);
    let mut log = VolumeLog::new(links, found, &info.groups, Arc::clone(&shared), metrics);
    let mut looked = Instant::now();
    while !stop() {
        let wait = log.idle();
        log.turn(wait)?;
        if looked.elapsed() < LOOK_EVERY {
            continue;
        }
        looked = Instant::now();
        for group in hand_over(info.epoch, &shared.filled())?.groups {
            for holder in group.holders() {
                log.set_address(holder.node, &holder.address);
            }
            log.set_members(&group);
        }
    }
    Ok(())
}
