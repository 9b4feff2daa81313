//! One pass over all clusters. Each is planned against what the pass has decided for those before it, so no two get
//! the same address, slot or memory (rule C280).

use std::collections::BTreeMap;

use registry::DbCluster;

use super::collisions::Collisions;
use super::{Fleet, progress, relocation};

/// The next records of the clusters that have one. They are to be stored in this order, since a later one may have
/// what an earlier one gives up.
pub(crate) fn plan(mut fleet: Fleet<'_>) -> BTreeMap<String, DbCluster> {
    let (records, collisions) = (fleet.records, Collisions::find(&fleet));
    for known in records.clusters.values().filter(|known| !known.external) {
        let mut next = known.clone();
        collisions.repair(&fleet, &mut next);
        relocation::relocate(&fleet, &mut next);
        let next = progress::advance(&fleet, &next).unwrap_or(next);
        if next != *known {
            fleet.planned.insert(next.name.clone(), next);
        }
    }
    fleet.planned
}

#[cfg(test)]
mod tests;
