//! Volumes that nobody writes (rule C29). A lost copy is whole again, and a place handed over, only by the word of
//! a writer: nobody else knows what may have been acknowledged. So a volume that is closed and lacks something is
//! opened without a database server, until it lacks nothing.

use std::time::Duration;

use registry::{Filled, VolumeInfo};

use crate::policy::failover::Scene;

/// Whoever can do a writer's part for the copies alone.
pub trait Caretaker: Send + Sync {
    /// Opens the volume from the epoch that it is in, and is its writer until the desk has no more to do.
    ///
    /// # Errors
    /// Why that ended early: somebody else has opened it, or it cannot be opened now.
    fn tend(&self, volume: &VolumeInfo, desk: &dyn Desk) -> anyhow::Result<()>;
}

/// What the control plane does for a caretaker.
pub trait Desk {
    /// Gives the next epoch, from the one expected.
    ///
    /// # Errors
    /// When the volume is in another.
    fn raise(&self, expected_epoch: Option<u64>) -> anyhow::Result<VolumeInfo>;

    /// Whether to give up: somebody wants to write, nothing is left to do, or it is another volume's turn.
    fn is_over(&self) -> bool;

    /// Takes the word of this epoch's writer that joining nodes are whole; the volume as it is then.
    ///
    /// # Errors
    /// When the volume is gone, or this process leads no more.
    fn hand_over(&self, epoch: u64, filled: &[Filled]) -> anyhow::Result<VolumeInfo>;
}

/// Whether nobody has had the volume open, or wanted it, for so long.
pub(crate) fn is_closed(scene: &Scene<'_>, patience: Duration) -> bool {
    let heard = scene.instances.iter().map(|seen| seen.silent);
    let silent = heard.chain([scene.nodes.silent, scene.listened]).min();
    silent >= Some(patience)
}
