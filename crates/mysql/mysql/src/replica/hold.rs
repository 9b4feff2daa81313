//! What the pins of a replica's servers cost, and the report of that to the control plane (rule M22).

use std::time::Duration;

use daemon::ReplicaHeartbeat;
use registry::{Hold, ReplayState};
use types::{Lsn, REPLICA_BEHIND_BYTES_MAX};

use super::pin::Pins;
use super::policy::Cost;
use crate::replica_settings::ReplicaSettings;

pub struct Holds<'a> {
    pub heartbeat: &'a ReplicaHeartbeat<Pins>,
    pub settings: ReplicaSettings,
    /// The oldest server's pin, and the volume's end.
    pub oldest: Lsn,
    pub durable: Lsn,
}

impl Holds<'_> {
    fn measure(&self, pin: Lsn) -> Hold {
        let mut hold = self.heartbeat.measure_pin(self.oldest, pin, self.durable);
        hold.replay = ReplayState::Pinned;
        hold.limit_seconds = self.settings.hold_time.as_secs();
        hold.limit_percent = self.settings.hold_percent;
        hold
    }

    pub fn cost(&self, pin: Lsn) -> Cost {
        let hold = self.measure(pin);
        let (taken, whole) =
            (hold.node_bytes as f64, (hold.node_bytes + hold.node_free_bytes) as f64);
        let allowed = whole * hold.limit_percent as f64 / 100.0;
        Cost {
            log: hold.behind_bytes as f64 / REPLICA_BEHIND_BYTES_MAX as f64,
            space: hold.node.filter(|_| allowed > 0.0).map(|_| taken / allowed),
        }
    }

    /// The oldest server was replaced so long ago, if it was.
    pub fn report(&self, replaced_for: Duration) {
        let mut hold = self.measure(self.oldest);
        hold.behind_ms = replaced_for.as_millis() as u64;
        self.heartbeat.report_hold(hold);
    }
}
