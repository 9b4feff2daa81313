//! Splits the log by group: a decoded record becomes parts, each with the changes one group makes.
//!
//! Rules:
//! - D1: every record's bytes are in at least one part, so the log can be rebuilt byte for byte.
//! - D2: a part carries the record's bytes wherever redo must apply them.
//! - D3: what redo cannot know (sizes, extents, what exists) is written out as `Put` and `Delete`.
//! - D4: a record that is not known ends the writer; nothing is skipped.
//!
//! - D19: a record that copies a database finds the pages in the volume already (see
//!   [`crate::auxiliary::file_copy`]); it only makes them a database's.
//! - D170: a large record is stored as a run of pieces ([`pgwal::large`]). Only the last one changes what the record
//!   changes, so it takes effect as a whole or not at all.
//!
//! Pure.

use std::ops::Range;

use anyhow::Context as _;
use bytes::Bytes;
use pgwal::effects::{CatalogChange, CheckpointKind, Effects, Truncated};
use pgwal::keys::{Fork, Key, Slru};
use pgwal::large::{Piece, Summary};
use pgwal::layout::op;
use pgwal::record::Source;
use pgwal::slru::{PAGES_PER_SEGMENT, SlruTruncate};
use pgwal::{Dialect, WalError, vm};
use types::{GroupId, Lsn, PageKey, Span};
use wire::Change;

use crate::catalog::changes::{CATALOG, Draft};
use crate::catalog::origins;
use crate::catalog::{Catalog, file};
use crate::ingest::payload::{Riders, is_carrier};
use crate::ingest::running::Running;
use crate::ingest::vacuum_counts::{VacuumCounts, is_freed_by_vacuum};
use crate::ingest::xids::Xids;

/// What the log has shown that matters to free space maps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Signs {
    /// Records that VACUUM leaves.
    pub vacuum: u64,
    /// Checkpoints.
    pub checkpoints: u64,
}

/// Where `xl_parameter_change` has `track_commit_timestamp`: after six counts and a flag.
const TRACK_COMMIT_TIMESTAMP_AT: usize = 25;

/// A record above this size is held without its changes, which its consumers do not read and which might not fit
/// into a batch twice.
const HELD_WITH_CHANGES_MAX: usize = 1 << 20;

/// A record that cannot be routed (D4).
#[derive(Debug, thiserror::Error)]
pub enum RouteError {
    /// It is not known, or malformed.
    #[error(transparent)]
    Record(#[from] WalError),
    /// It makes a database of pages that are not there.
    #[error(
        "record {span} copies database {database} into tablespace {tablespace}, but its pages are \
         not all in the volume; restart the writer, and use CREATE DATABASE ... STRATEGY wal_log"
    )]
    NotCopied {
        /// The record.
        span: Span,
        /// Tablespace copied to.
        tablespace: u32,
        /// Database copied to.
        database: u32,
    },
}

/// The catalog and the transactions, moved along the log record by record.
#[derive(Debug)]
pub struct Router {
    /// The catalog at the last record routed.
    pub catalog: Catalog,
    /// Transactions seen.
    pub xids: Xids,
    /// `track_commit_timestamp`, as the server was started with.
    pub commit_timestamps: bool,
    /// What waits for a carrier.
    pub riders: Riders,
    /// What concerns free space maps.
    pub signs: Signs,
}

impl Router {
    /// A router that goes on from this catalog.
    #[must_use]
    pub fn new(catalog: Catalog, xids: Xids, commit_timestamps: bool) -> Router {
        let (mut riders, signs) = (Riders::default(), Signs::default());
        riders.vacuum_counts = VacuumCounts::of(&catalog);
        riders.running = Running::of(&catalog);
        riders.last_piece = catalog.last_piece();
        Router { catalog, xids, commit_timestamps, riders, signs }
    }

    /// Splits one record. Records come in log order.
    ///
    /// # Errors
    /// When the record is not known or malformed, or copies what is not there (D4).
    pub fn route(&mut self, record: &pgwal::Record) -> Result<protocol::Record, RouteError> {
        let mut effects = Effects::default();
        effects.read(record)?;
        let mut draft = Draft::new();
        let deletions = self.changes(&mut draft, record, &effects)?;
        let mut split = finish(draft, (record.span, self.link(record.prev)), &record.bytes);
        if record.bytes.len() + deletions > HELD_WITH_CHANGES_MAX {
            self.hold_body(&mut split, record.bytes.clone());
        } else {
            self.catalog.holds.append(&mut split);
        }
        Ok(split)
    }

    /// Splits one piece of a large record; `read` gives ranges of that record's bytes. Pieces come in log order.
    ///
    /// # Errors
    /// Those of `read` and of [`Router::route`].
    pub fn route_piece(
        &mut self,
        piece: &Piece,
        dialect: Dialect,
        read: &mut dyn FnMut(Range<usize>) -> anyhow::Result<Vec<u8>>,
    ) -> anyhow::Result<protocol::Record> {
        let prev = if piece.is_first() {
            self.link(piece.record.prev)
        } else {
            let before = self.riders.last_piece.filter(|before| before.record == piece.record);
            before
                .with_context(|| format!("the piece before {} is missing", piece.span))?
                .span
                .start
        };
        let (bytes, mut draft) = (Bytes::from(read(piece.range())?), Draft::new());
        let mut entry = None;
        if piece.record.is_prepare() {
            entry = Some(self.catalog.put_prepared_piece(&mut draft, piece, bytes.clone())?);
        }
        let plain = piece.body(dialect, None, &bytes);
        let mut body = plain.clone();
        if piece.is_last() {
            let summary = Summary::of(&piece.record, dialect, read)?;
            let record = summary.record(dialect, piece.span)?;
            let mut effects = pgwal::effects(&record)?;
            effects.catalog.extend(summary.dropped().iter().copied().map(CatalogChange::Dropped));
            for change in &mut effects.catalog {
                if let (CatalogChange::Prepared { file, .. }, Some(entry)) = (change, &entry) {
                    *file = entry.clone();
                }
            }
            self.changes(&mut draft, &record, &effects)?;
            body = piece.body(dialect, Some(&summary), &bytes);
        }
        self.catalog.put_file(&mut draft, file::LAST_PIECE, piece.encode().into());
        self.riders.last_piece = Some(*piece);
        let mut split = finish(draft, (piece.span, prev), &body);
        self.hold_body(&mut split, plain);
        Ok(split)
    }

    /// The start of the volume's record that ends the WAL record at `prev`.
    #[inline]
    pub(super) fn link(&self, prev: Lsn) -> Lsn {
        match &self.riders.last_piece {
            Some(piece) if piece.record.start == prev && piece.is_last() => piece.span.start,
            _ => prev,
        }
    }

    /// Adds what holds a record, of which only this body is held.
    fn hold_body(&mut self, split: &mut protocol::Record, body: Bytes) {
        let parts = vec![(CATALOG, Vec::new(), body)];
        let mut held = protocol::Record { span: split.span, prev: split.prev, parts };
        self.catalog.holds.append(&mut held);
        let added: Vec<Change> =
            held.parts.into_iter().flat_map(|(_, changes, _)| changes).collect();
        match split.parts.first_mut() {
            Some((CATALOG, changes, _)) => changes.extend(added),
            _ if added.is_empty() => {}
            _ => split.parts.insert(0, (CATALOG, added, Bytes::new())),
        }
    }

    /// Collects what a record changes. Returns the bytes that the deletion of relations takes among that. Whatever is
    /// added here must be done in [`super::plain`] too, or make it decline.
    fn changes(
        &mut self,
        draft: &mut Draft,
        record: &pgwal::Record,
        effects: &Effects,
    ) -> Result<usize, RouteError> {
        for block in &record.blocks {
            if block.fork == Fork::Fsm && block.image.is_none() {
                continue; // a hint, logged because of checksums; the map's content is stored separately (D22)
            }
            let group = self.catalog.touch(draft, block.rel, block.fork, block.block);
            draft.apply(group, Key::Block(block.rel, block.fork, block.block).encode());
        }
        self.implicit_pages(draft, effects);
        for change in &effects.catalog {
            self.catalog_change(draft, change, record)?;
        }
        let deletions = self.riders.drops.delete(&mut self.catalog, draft, record.bytes.len());
        if effects.checkpoint == Some(CheckpointKind::Shutdown) {
            self.catalog.void_prepared_pieces(draft);
            self.catalog.void_copies(draft); // every process of before has ended
        }
        self.riders.vacuum_counts.note(record, effects, &mut self.catalog, draft);
        self.riders.running.note(record, effects, &mut self.catalog, draft);
        self.riders.catalog_writes.note(record, effects);
        self.riders.put_early_file(&mut self.catalog, draft);
        if is_carrier(record) {
            self.riders.board(&mut self.catalog, draft);
        }
        self.note_signs(record, effects);
        self.xids.note_record(record, effects);
        self.note_parameters(record);
        Ok(deletions)
    }

    /// Whether commits set timestamps is what the log last said, as in recovery.
    fn note_parameters(&mut self, record: &pgwal::Record) {
        let change = record.rmid == op::rm::XLOG && record.op() == op::xlog::PARAMETER_CHANGE;
        if change && let Some(on) = record.main.get(TRACK_COMMIT_TIMESTAMP_AT) {
            self.commit_timestamps = *on != 0;
        }
    }

    /// VACUUM marks pages as all-visible, frees their line pointers, and at its end changes the
    /// table's row in place.
    #[inline]
    pub(super) fn note_signs(&mut self, record: &pgwal::Record<impl Source>, effects: &Effects) {
        let vacuum = match record.rmid {
            op::rm::HEAP2 => {
                let kind = record.info & op::heap_flags::OP_MASK;
                kind == op::heap2::VISIBLE || is_freed_by_vacuum(record, kind)
            }
            op::rm::HEAP => record.info & op::heap_flags::OP_MASK == op::heap::INPLACE,
            _ => false,
        };
        self.signs.vacuum += u64::from(vacuum);
        self.signs.checkpoints += u64::from(effects.checkpoint.is_some());
    }

    fn implicit_pages(&mut self, draft: &mut Draft, effects: &Effects) {
        for clear in &effects.vm_clear {
            let block = vm::place(clear.heap_block).block;
            if let Some(group) = self.catalog.group_of(clear.rel, Fork::Vm, block)
                && self.catalog.blocks(clear.rel, Fork::Vm).is_some_and(|blocks| block < blocks)
            {
                draft.apply(group, Key::Block(clear.rel, Fork::Vm, block).encode());
            }
        }
        for (slru, page) in &effects.slru {
            draft.apply(CATALOG, Key::Slru(*slru, *page).encode());
        }
        if self.commit_timestamps
            && let Some(xact) = &effects.xact
        {
            for page in xact.commit_ts_pages() {
                draft.apply(CATALOG, Key::Slru(Slru::CommitTs, page).encode());
            }
        }
        for truncate in &effects.slru_truncate {
            for range in slru_ranges(*truncate) {
                draft.delete(CATALOG, range);
            }
        }
        if effects.state {
            draft.apply(CATALOG, Key::State.encode());
        }
    }

    fn catalog_change(
        &mut self,
        draft: &mut Draft,
        change: &CatalogChange,
        record: &pgwal::Record,
    ) -> Result<(), RouteError> {
        let (catalog, span) = (&mut self.catalog, record.span);
        match change {
            CatalogChange::Created(rel, fork) => {
                self.riders.drops.settle(catalog, draft, *rel);
                catalog.create_fork(draft, *rel, *fork);
            }
            CatalogChange::Dropped(rel) => self.riders.drops.add(*rel),
            CatalogChange::Truncated(truncated) => truncate(catalog, draft, truncated),
            CatalogChange::DatabaseCreated { tablespace, database } => {
                catalog.create_database(draft, *tablespace, *database);
            }
            CatalogChange::DatabaseCopied {
                tablespace,
                database,
                from_tablespace,
                from_database,
            } => {
                let (tablespace, database) = (*tablespace, *database);
                let from = (*from_tablespace, *from_database);
                if !catalog.adopt_copy(draft, from, (tablespace, database)) {
                    return Err(RouteError::NotCopied { span, tablespace, database });
                }
            }
            CatalogChange::DatabaseDropped { tablespace, database } => {
                self.riders.drops.forget(*tablespace, *database);
                catalog.drop_database(draft, *tablespace, *database);
            }
            CatalogChange::TablespaceCreated { tablespace, path } => {
                catalog.create_tablespace(draft, *tablespace, path);
            }
            CatalogChange::TablespaceDropped(oid) => catalog.drop_tablespace(draft, *oid),
            CatalogChange::RelMap { tablespace, database, file } => {
                catalog.put_map(draft, *tablespace, *database, file.clone());
            }
            CatalogChange::Prepared { xid, file } => {
                catalog.put_prepared(draft, *xid, file.clone());
            }
            CatalogChange::PreparedEnded(xid) => catalog.end_prepared(draft, *xid),
            CatalogChange::Origin { node, remote, backwards } => {
                let file = catalog.file(file::ORIGINS).cloned().unwrap_or_default();
                let file = origins::changed(&file, *node, *remote, *backwards);
                catalog.put_file(draft, file::ORIGINS, file);
            }
            CatalogChange::LogicalMapping(piece) => {
                catalog.holds.attach(piece.start, record.bytes.clone());
            }
        }
        Ok(())
    }
}

fn truncate(catalog: &mut Catalog, draft: &mut Draft, cut: &Truncated) {
    if cut.heap {
        catalog.truncate(draft, cut.rel, Fork::Main, cut.blocks);
    }
    if cut.vm {
        let (kept, partial) = vm::truncated(cut.blocks);
        if partial && let Some(group) = catalog.group_of(cut.rel, Fork::Vm, kept - 1) {
            draft.apply(group, Key::Block(cut.rel, Fork::Vm, kept - 1).encode());
        }
        catalog.truncate(draft, cut.rel, Fork::Vm, kept);
    }
    if cut.fsm {
        let (kept, partial) = pgwal::fsm::truncated(cut.blocks);
        if partial.is_some()
            && let Some(group) = catalog.group_of(cut.rel, Fork::Fsm, kept - 1)
        {
            draft.apply(group, Key::Block(cut.rel, Fork::Fsm, kept - 1).encode());
        }
        catalog.truncate(draft, cut.rel, Fork::Fsm, kept);
    }
}

/// Gives the parts their bytes (D1, D2).
fn finish(draft: Draft, (span, prev): (Span, Lsn), bytes: &Bytes) -> protocol::Record {
    let mut parts: Vec<(GroupId, Vec<Change>, Bytes)> = draft
        .into_parts()
        .into_iter()
        .map(|(group, changes)| {
            let applies = changes.iter().any(|change| matches!(change, Change::Apply(_)));
            let body = if applies { bytes.clone() } else { Bytes::new() };
            (group, changes, body)
        })
        .collect();
    if parts.is_empty() {
        parts.push((CATALOG, Vec::new(), Bytes::new()));
    }
    if parts.iter().all(|(_, _, body)| body.is_empty())
        && let Some((_, _, body)) = parts.first_mut()
    {
        *body = bytes.clone();
    }
    protocol::Record { span, prev, parts }
}

/// Key ranges of the pages that a truncation removes.
fn slru_ranges(truncate: SlruTruncate) -> Vec<(PageKey, PageKey)> {
    let (slru, from, to) = match truncate {
        SlruTruncate::Before { slru, page } => {
            // Everything in the half of the circle before the segment of the first page needed.
            let pages = slru_pages(slru);
            let to = page - page % PAGES_PER_SEGMENT;
            (slru, (to + pages - pages / 2) % pages, to)
        }
        SlruTruncate::Members { from_page, to_page } => {
            let segment = |page: u32| page - page % PAGES_PER_SEGMENT;
            (Slru::MultiMembers, segment(from_page), segment(to_page))
        }
    };
    let range = |from: u32, to: u32| (Key::Slru(slru, from).encode(), Key::Slru(slru, to).encode());
    if from <= to { vec![range(from, to)] } else { vec![range(from, u32::MAX), range(0, to)] }
}

/// Pages of an area before its numbers wrap round.
fn slru_pages(slru: Slru) -> u32 {
    let per_page: u64 = match slru {
        Slru::Xact => 32_768,
        Slru::MultiOffsets => 2_048,
        Slru::MultiMembers => 1_636,
        Slru::CommitTs => 819,
    };
    u32::try_from((1u64 << 32).div_ceil(per_page)).expect("fewer pages than entries")
}
