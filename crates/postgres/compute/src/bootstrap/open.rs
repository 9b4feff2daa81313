//! Opens a volume for PostgreSQL: recovery by the `volume` crate, then the catalog at the durable point.

use std::collections::BTreeMap;

use anyhow::Context as _;
use bytes::Bytes;
use link::Party;
use pgwal::keys::Slru;
use protocol::{Holds, Opened, Timelines};
use registry::{Client, VolumeInfo};
use types::{GroupId, Lsn, NodeId, SegmentId, Timeline};
use volume::{HeldPages, Links, Positions, ReadAt, Recovered};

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
        let at = self.catalog_at();
        if at.complete_to == Lsn::ZERO {
            return Ok((catalog, None)); // nothing was ever written
        }
        let (mut catalog, state) = read_catalog(reader, &at, catalog, slru)?;
        let holds = Holds::load(&mut HeldPages::new(&mut reader.0, || at.clone()), self.opened.vdl);
        catalog.holds = holds.context("cannot read the log holds")?;
        Ok((catalog, state))
    }

    /// Where group 0 is read as of the durable point.
    pub(crate) fn catalog_at(&self) -> ReadAt {
        let view = self.positions().groups.remove(&GroupId(0)).unwrap_or_default();
        let complete = view.members.iter().filter(|(_, scl)| *scl >= view.tail);
        ReadAt {
            segment: SegmentId { volume: self.info.id, group: GroupId(0) },
            read_point: self.opened.vdl.end,
            complete_to: view.tail,
            readers: complete.map(|(node, _)| *node).collect(),
        }
    }

    /// The timeline of the new epoch.
    #[must_use]
    pub fn timeline(&self) -> Timeline {
        self.opened.timeline()
    }
}
