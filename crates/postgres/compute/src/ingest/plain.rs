//! The short way for *plain* records: those that only change existing blocks which they reference, as most do.
//!
//! - D324: such a record gets exactly the parts that [`Router::route`] would give it, and leaves the router in the same
//!   state. It is borrowed from the decoder, and nothing is allocated for it. Any other is declined before anything is changed.
//!
//! Pure.

use std::ops::Range;

use pgwal::keys::{Fork, Key, Rel};
use pgwal::layout::op::{rm, xlog};
use pgwal::{Effects, Record};
use protocol::Writer;
use types::{GroupId, Lsn, PageKey};

use crate::catalog::Catalog;
use crate::ingest::split::Router;

/// The most blocks that a record can reference.
const BLOCKS_MAX: usize = pgwal::layout::record::BLOCK_ID_MAX as usize + 1;
/// Longer records are left to the general path, which checks that a batch can take them.
const RECORD_BYTES_MAX: usize = 512 << 10;
/// Enough for a table and its indexes.
const EXTENTS_KEPT: usize = 8;

/// Existing blocks of one extent.
#[derive(Debug)]
struct Extent {
    rel: Rel,
    fork: Fork,
    blocks: Range<u32>,
    group: GroupId,
}

/// What holds for as long as the router takes only plain records.
#[derive(Debug)]
pub(super) struct PlainRun {
    /// No record that ends above this is plain.
    until: Lsn,
    extents: Vec<Extent>,
    /// A transaction that the router has seen.
    xid: Option<u32>,
    /// The pages of the record at hand.
    groups: [GroupId; BLOCKS_MAX],
    keys: [PageKey; BLOCKS_MAX],
}

impl PlainRun {
    pub(super) fn new(router: &Router) -> PlainRun {
        let (groups, keys) = ([GroupId(0); BLOCKS_MAX], [PageKey::MIN; BLOCKS_MAX]);
        let mut run = PlainRun { until: Lsn::ZERO, extents: Vec::new(), xid: None, groups, keys };
        run.restart(router);
        run
    }

    /// To be called after anything else has changed the router.
    pub(super) fn restart(&mut self, router: &Router) {
        self.until =
            if router.riders.is_urgent() { Lsn::ZERO } else { router.catalog.holds.idle_until() };
        self.extents.clear();
        self.xid = None;
    }

    /// Routes and submits a record if it is plain.
    #[inline]
    pub(super) fn submit(
        &mut self,
        router: &mut Router,
        writer: &mut Writer,
        record: &Record<&[u8]>,
    ) -> bool {
        if record.span.end > self.until || !may_be_plain(record) {
            return false;
        }
        let mut effects = Effects::default();
        if effects.read(record).is_err() || !effects.is_plain() {
            return false;
        }
        let Some(count) = self.locate(&router.catalog, record) else { return false };
        // The last that can decline, and the first that changes something.
        if !router.riders.vacuum_counts.try_note(record) {
            return false;
        }
        router.riders.catalog_writes.note(record, &effects);
        router.note_signs(record, &effects);
        if self.xid != Some(record.xid) || effects.latest_xid != Some(record.xid) {
            router.xids.note(record.span, record.xid, &effects);
            self.xid = Some(record.xid);
        }
        router.catalog.holds.skip_to(record.span.end);
        let (link, pages) =
            ((record.span, router.link(record.prev)), (&self.groups[..count], &self.keys[..count]));
        writer.submit_applied(link, pages, record.bytes, router.xids.next());
        true
    }

    /// Finds the record's pages, each once, and returns how many they are.
    #[inline]
    fn locate(&mut self, catalog: &Catalog, record: &Record<&[u8]>) -> Option<usize> {
        let mut count = 0;
        for block in &record.blocks {
            if block.fork == Fork::Fsm {
                return None;
            }
            let key = Key::Block(block.rel, block.fork, block.block).encode();
            if !self.keys[..count].contains(&key) {
                self.groups[count] = self.group_of(catalog, block.rel, block.fork, block.block)?;
                self.keys[count] = key;
                count += 1;
            }
        }
        Some(count)
    }

    #[inline]
    fn group_of(&mut self, catalog: &Catalog, rel: Rel, fork: Fork, block: u32) -> Option<GroupId> {
        let has = |extent: &&Extent| {
            extent.rel == rel && extent.fork == fork && extent.blocks.contains(&block)
        };
        if let Some(extent) = self.extents.iter().find(has) {
            return Some(extent.group);
        }
        let (blocks, group) = catalog.extent_of(rel, fork, block)?;
        if self.extents.len() == EXTENTS_KEPT {
            self.extents.clear();
        }
        self.extents.push(Extent { rel, fork, blocks, group });
        Some(group)
    }
}

/// Whether a record is of a kind that says nothing about transactions, checkpoints or the server.
#[inline]
fn may_be_plain(record: &Record<&[u8]>) -> bool {
    let is_of_pages = match record.rmid {
        rm::HEAP | rm::HEAP2 | rm::SEQ | rm::GENERIC => true,
        rm::BTREE | rm::HASH | rm::GIN | rm::GIST | rm::SPGIST | rm::BRIN => true,
        rm::XLOG => matches!(record.op(), xlog::FPI | xlog::FPI_FOR_HINT),
        _ => false,
    };
    is_of_pages && !record.blocks.is_empty() && record.bytes.len() <= RECORD_BYTES_MAX
}
