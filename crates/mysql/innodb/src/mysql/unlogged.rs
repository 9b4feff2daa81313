//! Decides which of the server's page writes have content that is not in its redo (rule I7).
//!
//! MySQL builds a B-tree without logging its pages, and writes them out before it commits. A page's LSN does not show
//! that: a build can take a freed page that is still dirty, which keeps the LSN of its earlier use. So the decision
//! rests on what the log has said so far. The server writes a page only after the log of its changes, and does not
//! change it during the write.

use std::collections::{BTreeMap, BTreeSet};

use super::log::{Operation, Record, Records};
use super::page::{self, Content, INDEX_ID_AT, LEAF_SEGMENT_AT};
use crate::error::Result;
use crate::log::PageId;

/// This page holds the next ids for tables and indexes. Those of temporary tables are taken without redo.
const DICTIONARY_HEADER: PageId = PageId { space: 0, page: 7 };

#[derive(Clone, Debug, Default)]
struct Space {
    /// The pages with redo that have not been written since. There are no more of them than the buffer pool holds.
    changed: BTreeSet<u32>,
    /// The ids of new indexes by root page, for as long as a build may fill them.
    new_indexes: BTreeMap<u32, u64>,
}

/// See the module's description.
#[derive(Clone, Debug, Default)]
pub struct Unlogged {
    spaces: BTreeMap<u32, Space>,
}

impl Unlogged {
    /// Takes whole mini-transactions, before the server is told that they are written.
    ///
    /// # Errors
    /// When a record cannot be read.
    pub fn observe(&mut self, mtrs: &[u8]) -> Result<()> {
        let (mut previous, mut root) = (None, RootCreation::None);
        for record in Records::new(mtrs) {
            match record? {
                Record::Page(id, operation) => {
                    if previous.replace(id) != Some(id) {
                        self.spaces.entry(id.space).or_default().changed.insert(id.page);
                    }
                    self.follow_roots(id, operation, &mut root);
                }
                Record::IndexBuilt(root) => self.finish_index(root),
                Record::SpaceDeleted(space) => self.forget(space),
                Record::Counter(_) | Record::Other => {}
            }
        }
        Ok(())
    }

    fn follow_roots(&mut self, id: PageId, operation: Operation<'_>, root: &mut RootCreation) {
        match operation {
            Operation::Number { at: LEAF_SEGMENT_AT, .. } => *root = RootCreation::HasSegments(id),
            _ if operation.begins_btree_page() && *root == RootCreation::HasSegments(id) => {
                *root = RootCreation::IsEmpty(id);
            }
            Operation::Number { at: INDEX_ID_AT, width: 8, value }
                if *root == RootCreation::IsEmpty(id) =>
            {
                *root = RootCreation::None;
                self.spaces.entry(id.space).or_default().new_indexes.insert(id.page, value);
            }
            // The index is dropped, or it gets a row in the ordinary way. A build begins only on an empty index, and
            // has written all its pages before any other change is made.
            Operation::Number { at: INDEX_ID_AT, width: 8, value: 0 } | Operation::Insert(..) => {
                self.finish_index(id);
            }
            _ => {}
        }
    }

    fn finish_index(&mut self, root: PageId) {
        if let Some(space) = self.spaces.get_mut(&root.space) {
            space.new_indexes.remove(&root.page);
        }
    }

    /// Forgets a tablespace that no longer exists.
    pub fn forget(&mut self, space: u32) {
        self.spaces.remove(&space);
    }

    /// Takes a write of a page that is not blank, and returns whether storage needs its image.
    pub fn needs_image(&mut self, id: PageId, written: &[u8]) -> bool {
        let Some(space) = self.spaces.get_mut(&id.space) else { return true };
        let has_redo = space.changed.remove(&id.page);
        let may_be_built = match page::content(written) {
            Content::Btree(index) => space.new_indexes.values().any(|new| *new == index),
            // Nothing in these pages names their index.
            Content::LargeObject => !space.new_indexes.is_empty(),
            Content::Other => false,
        };
        !has_redo || may_be_built || id == DICTIONARY_HEADER
    }
}

/// The steps by which one mini-transaction makes a root. No other page has the headers of file segments.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RootCreation {
    None,
    HasSegments(PageId),
    IsEmpty(PageId),
}
