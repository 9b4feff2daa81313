//! Whether a secondary region has the primary's recent commits (rule M20). A server that has replayed all of its own
//! region's volume may still show old rows.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use daemon::region::is_secondary;
use registry::Client;
use types::VolumeId;

use crate::catalog::lock;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A connected region confirms the log about once a second.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(5);

/// Polls the control plane in the background, until it is dropped.
pub struct RegionLag {
    started: Instant,
    /// The region has every commit that was acknowledged before this.
    confirmed: Arc<Mutex<Option<Instant>>>,
}

impl RegionLag {
    pub fn start(control: Client, volume: VolumeId) -> std::io::Result<RegionLag> {
        let confirmed = Arc::new(Mutex::new(None));
        let shared = Arc::downgrade(&confirmed);
        std::thread::Builder::new().name("region".to_owned()).spawn(move || {
            while let Some(confirmed) = shared.upgrade() {
                if is_secondary()
                    && let Some(moment) = last_confirmation(&control, volume)
                {
                    *lock(&confirmed) = Some(moment);
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        })?;
        Ok(RegionLag { started: Instant::now(), confirmed })
    }

    /// For how long the region may have missed commits; `None` if it is the primary, or keeps up with it.
    pub fn behind(&self) -> Option<Duration> {
        let behind = match *lock(&self.confirmed) {
            Some(moment) => Some(moment.elapsed()).filter(|age| *age > UNCONFIRMED_MAX),
            None => Some(self.started.elapsed()),
        };
        behind.filter(|_| is_secondary())
    }
}

/// Without an answer, the previous confirmation grows old.
fn last_confirmation(control: &Client, volume: VolumeId) -> Option<Instant> {
    let asked = Instant::now();
    let view = control.global_of(volume, None).ok()??;
    let own = view.regions.iter().find(|region| region.name == view.region)?;
    asked.checked_sub(Duration::from_millis(own.rpo_ms?))
}
