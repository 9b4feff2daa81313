//! The paths of release 0.1, which keep working.

#![allow(missing_docs, reason = "aliases; each item is documented where it is defined")]

use std::collections::BTreeMap;
use std::time::Instant;

use registry::{Filled, NodeSeen};
use types::{Epoch, GroupId, Lsn, NodeId, SegmentId, Span, VolumeId};
use volume::{Positions, VolumeState};

pub use crate::auxiliary::{file_copy as copies, message as carrier, requests as office};
pub use crate::bootstrap::{
    create, epoch_start as beginning, import, progress as opening, timelines as lineage,
};
pub use crate::catalog::{changes as draft, origins};
pub use crate::daemon::{config, metrics, role as duty, signals};
pub use crate::ingest::{payload as riders, split as router, wal_tail, xids};
pub use crate::server::{attachment as attach, directories, process as supervise, settings};
pub use crate::writer::{maintenance as tend, serve, ship, wakeup as bell};
pub use volume::connections as links;
pub use volume::write::slow_nodes as suspicion;

pub mod care {
    pub use volume::repair_idle as tend;
}

pub mod free_space {
    pub use crate::auxiliary::free_space::FreeSpace;
    pub use crate::ingest::split::Signs;
}

pub mod lease {
    pub use crate::server::health::Vitals;
    pub use volume::lease::{Lease, Silence, Witnesses};
}

pub mod open {
    pub use crate::bootstrap::open::{Volume, open_volume};
    pub use crate::catalog::read::read_catalog;
    pub use volume::{find_volume, patiently};
}

pub mod pages {
    pub use crate::catalog::read::PageReader;
    pub use volume::ReadAt;
}

pub mod recover {
    pub use volume::Means;

    pub fn recover(
        means: Means<'_>,
        expected_epoch: Option<u64>,
        timelines: protocol::Timelines,
        party: &link::Party,
    ) -> anyhow::Result<crate::bootstrap::open::Volume> {
        volume::recover(means, expected_epoch, timelines, party).map(Into::into)
    }
}

pub mod skeleton {
    pub use crate::bootstrap::datadir::*;
    pub use crate::server::files::{make_directory, write_file};
}

pub mod startpoint {
    pub use crate::bootstrap::checkpoint::*;
    pub use crate::bootstrap::timelines::{
        Branches, Switch, branches, checkpoint_end, history_files,
    };
}

pub mod threads {
    pub use crate::daemon::host::Host;
    pub use crate::writer::threads::{Threads, Writing};
}

pub mod volume_log {
    pub use volume::{LogError, VolumeLog, members};
}

pub mod volume_view {
    pub use crate::ingest::state::Shared;
    pub use volume::{GroupView, Positions};
}

/// `Deref` serves method calls, but not paths such as `Shared::vdl`.
macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        #[doc(hidden)]
        impl volume_view::Shared {
            $(pub fn $name(&self, $($argument: $type),*) $(-> $result)? {
                VolumeState::$name(self, $($argument),*)
            })*
        }
    };
}

forward! {
    volume() -> VolumeId;
    epoch() -> Epoch;
    segment(group: GroupId) -> SegmentId;
    hold() -> Lsn;
    set_hold(hold: Option<Lsn>);
    confirm(at: Instant);
    is_unanswered() -> bool;
    lease_is_over() -> bool;
    positions() -> Positions;
    filled() -> Vec<Filled>;
    seen() -> Vec<NodeSeen>;
    suspects() -> Vec<NodeId>;
    vdl() -> Span;
    readers(group: GroupId) -> (Lsn, Lsn, Vec<NodeId>);
    addresses() -> BTreeMap<NodeId, String>;
    set_address(node: NodeId, address: &str) -> bool;
    shipped() -> u64;
}
