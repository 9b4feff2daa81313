//! The repair writer: opens an idle volume without a database server, so that its segments can be repaired.

use std::time::Duration;

use compute::recover::Means;
use control::{Caretaker, Desk};
use link::Party;
use registry::VolumeInfo;
use wire::Speaker;

/// See `compute::care`.
pub(crate) struct RepairWriter;

impl Caretaker for RepairWriter {
    fn tend(&self, volume: &VolumeInfo, desk: &dyn Desk) -> anyhow::Result<()> {
        let name = volume.writer.as_deref().unwrap_or(registry::CARETAKER).parse()?;
        let party = Party {
            cluster: volume.cluster,
            from: Speaker::Instance { name, volume: volume.id },
            az: None,
            az_latency: Duration::ZERO,
        };
        let means = Means {
            raise: &mut |expected_epoch| desk.raise(expected_epoch),
            // Members that are away may come back: while nobody wants to write, that is waited for.
            rescue: &mut |_, _| 0,
            stop: &|| desk.is_over(),
        };
        compute::care::tend(volume, &party, means, &|epoch, filled| desk.hand_over(epoch, filled))
    }
}
