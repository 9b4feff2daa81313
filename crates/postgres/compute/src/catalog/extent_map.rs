//! A copy of the catalog's extents for cache misses, which must not wait for the router (rule D323).
//!
//! The catalog updates it with each change, so it is never behind. Its lock is held for one lookup or one change.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use pgwal::keys::{Fork, Rel};
use types::GroupId;

use super::extents::Extents;

type Forks = BTreeMap<(Rel, Fork), Extents>;

/// See the module's description.
#[derive(Debug)]
pub(crate) struct ExtentMap {
    extent_blocks: u32,
    forks: RwLock<Forks>,
}

impl ExtentMap {
    pub(super) fn new(extent_blocks: u32, forks: Forks) -> ExtentMap {
        ExtentMap { extent_blocks, forks: RwLock::new(forks) }
    }

    /// As [`super::Catalog::group_of`].
    pub(crate) fn group_of(&self, rel: Rel, fork: Fork, block: u32) -> Option<GroupId> {
        let forks = self.forks.read().unwrap_or_else(PoisonError::into_inner);
        forks.get(&(rel, fork))?.get(block / self.extent_blocks)
    }
}

/// The map that a catalog updates, if any. It is no part of the catalog's value: a clone has none, and all are equal.
#[derive(Debug, Default)]
pub(super) struct Published(pub(super) Option<Arc<ExtentMap>>);

impl Published {
    /// One extent of a fork is in this group from now on.
    pub(super) fn set_one(&self, name: (Rel, Fork), index: u32, group: GroupId) {
        let Some(map) = &self.0 else { return };
        let mut forks = map.forks.write().unwrap_or_else(PoisonError::into_inner);
        forks.entry(name).or_default().set(index, group);
    }

    /// A fork has these extents from now on.
    pub(super) fn set(&self, name: (Rel, Fork), extents: &Extents) {
        let Some(map) = &self.0 else { return };
        let extents = extents.clone();
        let mut forks = map.forks.write().unwrap_or_else(PoisonError::into_inner);
        if extents.is_empty() {
            forks.remove(&name);
        } else {
            forks.insert(name, extents);
        }
    }
}

impl Clone for Published {
    fn clone(&self) -> Published {
        Published(None)
    }
}

impl PartialEq for Published {
    fn eq(&self, _: &Published) -> bool {
        true
    }
}

impl Eq for Published {}
