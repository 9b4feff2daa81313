//! What the catalog keeps about large WAL records ([`pgwal::large`]): the last piece stored, and the state of prepared
//! transactions that is too large for one entry.
//!
//! Such a state is kept as the pieces of its `PREPARE` record, in one *shelf* of the files [`file::PREPARED_PIECES`].
//! The transaction's own entry, written with the last piece, is [`REFERENCE`] and the shelf's first file number.

use std::ops::Range;

use anyhow::Context as _;
use bytes::Bytes;
use pgwal::effects::CatalogChange;
use pgwal::keys::Key;
use pgwal::large::Piece;
use types::{Lsn, Span};

use crate::catalog::changes::{CATALOG, Draft};
use crate::catalog::mirror::{Catalog, file};

/// A state file begins with another magic number.
const REFERENCE: &[u8] = b"6fld";
/// Above every [`Piece::index`].
const SHELF_FILES: u32 = 8192;

impl Catalog {
    /// The last piece that was stored, however long ago.
    pub(crate) fn last_piece(&self) -> Option<Piece> {
        Piece::decode(self.file(file::LAST_PIECE)?)
    }

    /// Whether a volume whose last record is `last` ends within a WAL record.
    pub(crate) fn ends_within_a_record(&self, last: Span) -> bool {
        self.last_piece().is_some_and(|piece| piece.span == last && !piece.is_last())
    }

    /// The `xl_prev` of a new WAL record that follows the volume's last record, `last`.
    pub(crate) fn link_after(&self, last: Span) -> Lsn {
        let piece = self.last_piece().filter(|piece| piece.span == last && piece.is_last());
        piece.map_or(last.start, |piece| piece.record.start)
    }

    /// Where to go on reading the WAL that a volume has stored up to its record `last`: the start of the last whole
    /// WAL record, and the position after it.
    #[must_use]
    pub fn resume_after(&self, last: Span) -> (Lsn, Lsn) {
        match self.last_piece().filter(|_| self.ends_within_a_record(last)) {
            Some(piece) => (piece.record.prev, piece.record.start),
            None => (self.link_after(last), last.end),
        }
    }

    /// Stores one piece of a `PREPARE` record. Returns the entry for its transaction.
    pub(crate) fn put_prepared_piece(
        &mut self,
        draft: &mut Draft,
        piece: &Piece,
        bytes: Bytes,
    ) -> anyhow::Result<Bytes> {
        let first = self.free_shelf().context("too many large prepared transactions")?;
        if piece.is_first() {
            self.clear_shelf(draft, first);
        }
        self.put_file(draft, first + piece.index(), bytes);
        Ok([REFERENCE, &first.to_le_bytes()].concat().into())
    }

    /// Deletes the pieces of a `PREPARE` record that a crash has left unfinished.
    pub(crate) fn void_prepared_pieces(&mut self, draft: &mut Draft) {
        if let Some(first) = self.free_shelf() {
            self.clear_shelf(draft, first);
        }
    }

    /// Deletes the pieces that a prepared transaction's entry refers to, if any.
    pub(super) fn drop_prepared_pieces(&mut self, draft: &mut Draft, entry: &[u8]) {
        if let Some(first) = shelf_of(entry) {
            self.clear_shelf(draft, first);
        }
    }

    /// The file in `pg_twophase` for an entry of [`Catalog::prepared`].
    pub(crate) fn prepared_state(&self, entry: &Bytes) -> anyhow::Result<Bytes> {
        let Some(first) = shelf_of(entry) else { return Ok(entry.clone()) };
        let pieces: Vec<&[u8]> = self.files.range(shelf(first)).map(|(_, of)| &of[..]).collect();
        let mut bytes = pieces.concat();
        self.dialect().stamp(&mut bytes);
        let damaged = "the stored state of a prepared transaction is damaged";
        let record = pgwal::Record::parse(Span::ZERO, &bytes[..]).context(damaged)?;
        let state = |change| match change {
            CatalogChange::Prepared { file, .. } => Some(file),
            _ => None,
        };
        let changes = pgwal::effects(&record).context(damaged)?.catalog;
        changes.into_iter().find_map(state).context(damaged)
    }

    /// The first shelf that no transaction refers to. It stays the same from a record's first piece to its last.
    fn free_shelf(&self) -> Option<u32> {
        let used: Vec<u32> = self.prepared().values().filter_map(|of| shelf_of(of)).collect();
        file::PREPARED_PIECES.step_by(SHELF_FILES as usize).find(|first| !used.contains(first))
    }

    fn clear_shelf(&mut self, draft: &mut Draft, first: u32) {
        let numbers = shelf(first);
        if self.files.range(numbers.clone()).next().is_some() {
            self.files.retain(|number, _| !numbers.contains(number));
            let key = |number| Key::File(number).encode();
            draft.delete(CATALOG, (key(numbers.start), key(numbers.end)));
        }
    }
}

fn shelf(first: u32) -> Range<u32> {
    first..first.saturating_add(SHELF_FILES)
}

fn shelf_of(entry: &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(entry.strip_prefix(REFERENCE)?.try_into().ok()?))
}
