//! Dropped relations, of which one record can name more than one batch can delete.
//!
//! - D174: those that do not fit are deleted with the next records. PostgreSQL has removed their files by then. A
//!   crash in between leaves them in the volume as orphans (D230).
//!
//! Pure.

use std::collections::BTreeSet;

use pgwal::keys::Rel;

use crate::catalog::Catalog;
use crate::catalog::changes::Draft;

/// Deletions may fill a record, with its own bytes and their held copy, up to this size.
const RECORD_BYTES: usize = 32 << 20;
/// What deleting a relation adds to one group's part, at most.
const RELATION_BYTES: usize = 256;

/// Relations that are dropped and still in the catalog.
#[derive(Debug, Clone, Default)]
pub(crate) struct Drops(BTreeSet<Rel>);

impl Drops {
    pub(crate) fn add(&mut self, rel: Rel) {
        self.0.insert(rel);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, rel: Rel) -> bool {
        self.0.contains(&rel)
    }

    /// Deletes a relation now if it waits, because its number is used again.
    pub(crate) fn settle(&mut self, catalog: &mut Catalog, draft: &mut Draft, rel: Rel) {
        if self.0.remove(&rel) {
            catalog.drop_relation(draft, rel);
        }
    }

    /// Forgets those of a directory that is deleted as a whole.
    pub(crate) fn forget(&mut self, tablespace: u32, database: u32) {
        self.0.retain(|rel| (rel.tablespace, rel.database) != (tablespace, database));
    }

    /// Deletes as many as fit beside a record of this length. Returns the bytes that they take, at most.
    pub(crate) fn delete(
        &mut self,
        catalog: &mut Catalog,
        draft: &mut Draft,
        length: usize,
    ) -> usize {
        let count = self.0.len().min(RECORD_BYTES.saturating_sub(2 * length) / RELATION_BYTES);
        for rel in std::iter::from_fn(|| self.0.pop_first()).take(count) {
            catalog.drop_relation(draft, rel);
        }
        count * RELATION_BYTES
    }
}
