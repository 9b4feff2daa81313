//! The retention of each volume that has its own. Every node keeps them in a file, because a control store that was
//! recovered does not know them, and the default might expire moments at once (`control` C103).

use std::collections::BTreeMap;
use std::path::PathBuf;

use registry::ArchiverOrder;
use types::VolumeId;

use super::claims::{load_json, store_json};

/// In an order: the control plane does not know the volume's retention.
const UNKNOWN: u64 = u64::MAX;

/// See the module's description.
pub(super) struct Retentions {
    path: Option<PathBuf>,
    seconds: BTreeMap<String, u64>,
}

impl Retentions {
    pub fn load(path: Option<PathBuf>) -> Retentions {
        Retentions { seconds: load_json(path.as_deref()), path }
    }

    /// A volume's seconds, unless it has the installation's.
    pub fn of(&self, volume: VolumeId) -> Option<u64> {
        self.seconds.get(&volume.to_string()).copied()
    }

    /// Takes the orders for all volumes that are backed up.
    pub fn learn(&mut self, orders: &[ArchiverOrder]) {
        let own = |order: &ArchiverOrder| {
            let ordered = order.retention_seconds?;
            let seconds = if ordered == UNKNOWN { self.of(order.volume)? } else { ordered };
            Some((order.volume.to_string(), seconds))
        };
        let seconds: BTreeMap<_, _> = orders.iter().filter_map(own).collect();
        if !orders.is_empty() && seconds != self.seconds {
            self.seconds = seconds;
            store_json(self.path.as_deref(), &self.seconds);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_outlasts_a_restart_and_a_control_plane_that_has_forgotten_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let load = || Retentions::load(Some(dir.path().join("retentions")));
        let mut order = ArchiverOrder::default();
        for (ordered, kept) in
            [(Some(90), Some(90)), (Some(UNKNOWN), Some(90)), (None, None), (Some(UNKNOWN), None)]
        {
            order.retention_seconds = ordered;
            load().learn(std::slice::from_ref(&order));
            assert_eq!(load().of(order.volume), kept);
        }
    }
}
