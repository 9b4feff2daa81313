//! Opens a volume for PostgreSQL: recovery by the `volume` crate, then the catalog at the durable point.

use std::collections::BTreeMap;

use bytes::Bytes;
use link::Party;
use pgwal::keys::Slru;
use protocol::{Opened, Timelines};
use registry::{Client, VolumeInfo};
use types::{GroupId, Lsn, NodeId, SegmentId, Timeline};
use volume::{Links, Positions, ReadAt, Recovered};

use crate::bootstrap::progress::Opening;
use crate::catalog::Catalog;
use crate::catalog::read::{PageReader, read_catalog};

/// A volume that is ours to write.
#[derive(Debug)]
pub struct Volume {
    /// The control plane's account of it, with our epoch.
    pub info: VolumeInfo,
    /// What recovery found.
    pub opened: Opened,
    /// Connections to its nodes.
    pub links: Links,
}

impl From<Recovered> for Volume {
    fn from(Recovered { info, opened, links }: Recovered) -> Volume {
        Volume { info, opened, links }
    }
}

/// [`volume::open_volume`], with its phases reported to `opening`.
///
/// # Errors
/// When fenced by a newer open, refused, or asked to stop.
pub fn open_volume(
    control: &Client,
    volume: &VolumeInfo,
    expected_epoch: Option<u64>,
    timelines: Timelines,
    party: &Party,
    opening: &mut Opening,
    stop: &dyn Fn() -> bool,
) -> anyhow::Result<Volume> {
    let epoch_given = &mut |epoch| {
        opening.in_epoch(epoch);
        opening.done_with("epoch");
    };
    let recovered =
        volume::open_volume(control, volume, expected_epoch, timelines, party, epoch_given, stop)?;
    opening.done_with("recovery");
    Ok(recovered.into())
}

impl Volume {
    /// Positions as the opening found them, for readers.
    #[must_use]
    pub fn positions(&self) -> Positions {
        Positions::of(&self.opened)
    }

    /// Where the nodes are.
    #[must_use]
    pub fn addresses(&self) -> BTreeMap<NodeId, String> {
        volume::addresses(&self.info)
    }

    /// Reads the catalog at the durable point. SLRU pages go to `slru`, the server's counters come
    /// back beside the catalog; none when the volume holds no database yet.
    ///
    /// # Errors
    /// When no node can serve it, or an entry is damaged.
    pub fn catalog(
        &self,
        reader: &mut PageReader,
        slru: &mut dyn FnMut(Slru, u32, &Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<(Catalog, Option<redo::State>)> {
        let groups = self.opened.tails.iter().map(|setup| setup.group);
        let catalog = Catalog::new(self.info.group_bytes, groups);
        let positions = self.positions();
        let view = positions.groups.get(&GroupId(0)).cloned().unwrap_or_default();
        if view.tail == Lsn::ZERO {
            return Ok((catalog, None)); // nothing was ever written
        }
        let mut readers = view.members.clone();
        readers.retain(|(_, scl)| *scl >= view.tail);
        let at = ReadAt {
            segment: SegmentId { volume: self.info.id, group: GroupId(0) },
            read_point: self.opened.vdl.end,
            complete_to: view.tail,
            readers: readers.into_iter().map(|(node, _)| node).collect(),
        };
        read_catalog(reader, &at, catalog, slru)
    }

    /// The timeline of the new epoch.
    #[must_use]
    pub fn timeline(&self) -> Timeline {
        self.opened.timeline()
    }
}
