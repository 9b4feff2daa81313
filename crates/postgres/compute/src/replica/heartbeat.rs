//! What a standby's heartbeats report: how far it has replayed. [`ReplicaHeartbeat`] sends them.

use std::sync::Arc;

pub use daemon::Position;
use daemon::{HeartbeatThread, ReplicaHeartbeat};
use registry::VolumeInfo;
use types::Lsn;

use crate::replica::log::ReplicaLog;
use crate::replica::view::Whereabouts;

/// A standby's heartbeats.
pub type Pulse = ReplicaHeartbeat<Following>;
/// The thread that sends them.
pub type Beating = HeartbeatThread<Following>;

/// What heartbeats look after while there is a server.
#[derive(Debug, Clone)]
pub struct Following {
    /// Tells how far it is.
    pub log: Arc<ReplicaLog>,
    /// To learn of new members.
    pub whereabouts: Arc<Whereabouts>,
}

impl Position for Following {
    fn replayed(&self) -> Lsn {
        self.log.replayed()
    }

    fn read_point(&self) -> Lsn {
        self.whereabouts.replayed()
    }

    fn learn(&self, volume: &VolumeInfo) {
        self.whereabouts.learn(volume);
    }
}
