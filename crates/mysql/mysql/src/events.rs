//! Single events of a binary log, and what they do to which tables. Pure.
//!
//! ```text
//! event      time (4)  kind (1)  server (4)  length (4)  end in the file (4)  flags (2)  body  [checksum (4)]
//! table map  id (6)  flags (2)  database  table  columns  a type for each ...
//! rows       id (6)  flags (2)  [extras]  columns  a bit for each  [the same for the new row of an update] ...
//! extras     length, with these two bytes (2)  ...
//! payload    (field  length  value) ...  0  the events of a transaction, without checksums and usually compressed
//! ```

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read as _};

use mywire::sql::tokens;

pub(crate) const HEADER_BYTES: usize = 19;
pub(crate) const KIND_AT: usize = 4;
pub(crate) const LENGTH_AT: usize = 9;
pub(crate) const QUERY_HEAD_BYTES: usize = 13;
pub(crate) const QUERY: u8 = 2;
pub(crate) const COMPRESSED_QUERY: u8 = 165;
const LOAD_QUERY: u8 = 18;
const TABLE_MAP: u8 = 19;
const INCIDENT: u8 = 26;
/// A commit, and the prepare of an XA transaction.
const TRANSACTION_END: [u8; 2] = [16, 38];
/// MariaDB's, plain and compressed, and then MySQL's.
const INSERT: [u8; 3] = [23, 166, 30];
const UPDATE: [u8; 4] = [24, 167, 31, PARTIAL_UPDATE];
const DELETE: [u8; 3] = [25, 168, 32];
/// Its new rows may have the changes of a JSON document in place of the document.
const PARTIAL_UPDATE: u8 = 39;
const WITH_EXTRAS: [u8; 4] = [30, 31, 32, PARTIAL_UPDATE];
const PAYLOAD: u8 = 40;
/// The field of a payload that names its compression, and that field's values.
const COMPRESSION: usize = 2;
const ZSTD: usize = 0;
const UNCOMPRESSED: usize = 255;
/// Flags of a rows event.
const ENDS_STATEMENT: u8 = 1;
const WITHOUT_CHECKS: u8 = 2 | 4;
/// The old and the new type.
const TIMESTAMP: [u8; 2] = [7, 17];

/// A database and a table in it.
pub type TableName = (String, String);

/// The body of a query event.
pub(crate) struct Query<'a> {
    pub has_failed: bool,
    pub settings: &'a [u8],
    pub text: &'a [u8],
}

impl Query<'_> {
    pub fn parse(body: &[u8]) -> Option<Query<'_>> {
        let (&[.., database_bytes, error_low, error_high, low, high], rest) =
            body.split_first_chunk::<QUERY_HEAD_BYTES>()?;
        let (settings, rest) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
        let text = rest.get(usize::from(database_bytes) + 1..)?;
        Some(Query { has_failed: [error_low, error_high] != [0, 0], settings, text })
    }
}

/// A table that the current statement may write to. The targets of its foreign keys' actions are among these.
#[derive(Debug)]
struct Mapped {
    id: [u8; 6],
    name: TableName,
    may_be_versioned: bool,
    /// Whether the statement has logged an update or a delete for it.
    is_changed: bool,
}

/// How a statement may have given a versioned table history that the log does not have. A table that is open to one of
/// these is open to the later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Risk {
    /// By a cascade from rows of the same table.
    OwnCascade,
    /// By one from another table.
    Cascade,
    /// By an update whose rows lack columns.
    PartialRow,
}

/// What a run of events does.
#[derive(Debug, Default)]
pub struct Changes {
    /// The tables that it may write to.
    pub tables: BTreeSet<TableName>,
    /// Those for which it has rows that lack columns or were inserted without checks, and those of which it may lack rows.
    pub inexact: BTreeSet<TableName>,
    /// Those that may be system-versioned and have got history that the log does not have.
    pub risks: BTreeSet<(TableName, Risk)>,
    /// Whether it has changes of which not even the table is known.
    pub is_opaque: bool,
    statement: Vec<Mapped>,
}

fn take_name(bytes: &mut &[u8]) -> Option<String> {
    let length = usize::from(*bytes.split_off_first()?);
    Some(String::from_utf8_lossy(&bytes.split_off(..=length)?[..length]).into_owned())
}

/// A table has at most 4,096 columns.
fn take_count(bytes: &mut &[u8]) -> Option<usize> {
    match *bytes.split_off_first()? {
        small @ ..=250 => Some(small.into()),
        252 => Some(u16::from_le_bytes(*bytes.split_off(..2)?.first_chunk()?).into()),
        _ => None,
    }
}

impl Changes {
    /// Takes the next event, without its checksum. Returns its text if it is a statement.
    pub fn add<'a>(&mut self, event: &'a [u8]) -> Option<&'a [u8]> {
        let (body, kind) = (event.get(HEADER_BYTES..)?, event[KIND_AT]);
        let understood = match kind {
            QUERY if let Some(query) = Query::parse(body) => return Some(query.text),
            QUERY | COMPRESSED_QUERY | LOAD_QUERY | INCIDENT => None,
            TABLE_MAP => self.add_table(body),
            PAYLOAD => self.add_payload(body),
            _ if INSERT.contains(&kind) || UPDATE.contains(&kind) || DELETE.contains(&kind) => {
                self.add_rows(kind, body)
            }
            _ if TRANSACTION_END.contains(&kind) => {
                self.abandon_statement();
                Some(())
            }
            _ => Some(()),
        };
        self.is_opaque |= understood.is_none();
        None
    }

    fn add_payload(&mut self, mut body: &[u8]) -> Option<()> {
        let mut compression = None;
        while let field @ 1.. = take_count(&mut body)? {
            let length = take_count(&mut body)?;
            let mut value = body.split_off(..length)?;
            if field == COMPRESSION {
                compression = take_count(&mut value);
            }
        }
        match compression? {
            ZSTD => self.add_all(&mut BufReader::new(zstd::Decoder::with_buffer(body).ok()?)),
            UNCOMPRESSED => self.add_all(&mut body),
            _ => None,
        }
    }

    /// A statement among these events is not returned, so it is understood only if it changes no table.
    fn add_all(&mut self, events: &mut dyn BufRead) -> Option<()> {
        events.fill_buf().ok()?.first()?;
        while !events.fill_buf().ok()?.is_empty() {
            let mut event = vec![0; HEADER_BYTES];
            events.read_exact(&mut event).ok()?;
            let length = u32::from_le_bytes(*event[LENGTH_AT..].first_chunk()?);
            let rest = u64::from(length).checked_sub(HEADER_BYTES as u64)?;
            let read = (&mut *events).take(rest).read_to_end(&mut event).ok()?;
            if read as u64 != rest || event[KIND_AT] == PAYLOAD {
                return None;
            }
            if let Some(text) = self.add(&event) {
                tokens(text).next().filter(|verb| verb.is("BEGIN COMMIT ROLLBACK SAVEPOINT XA"))?;
            }
        }
        Some(())
    }

    fn add_table(&mut self, body: &[u8]) -> Option<()> {
        let (&[id @ .., _, _], mut rest) = body.split_first_chunk::<8>()?;
        let name = (take_name(&mut rest)?, take_name(&mut rest)?);
        let count = take_count(&mut rest)?;
        let timestamps = rest.get(..count)?.iter().filter(|kind| TIMESTAMP.contains(kind)).count();
        if self.statement.iter().any(|table| table.id == id) {
            self.abandon_statement();
        }
        if !self.tables.contains(&name) {
            self.tables.insert(name.clone());
        }
        self.statement.push(Mapped {
            id,
            name,
            may_be_versioned: timestamps >= 2,
            is_changed: false,
        });
        Some(())
    }

    fn add_rows(&mut self, kind: u8, body: &[u8]) -> Option<()> {
        let (&[id @ .., flags, _], mut rest) = body.split_first_chunk::<8>()?;
        if WITH_EXTRAS.contains(&kind) {
            let length = u16::from_le_bytes(*rest.first_chunk()?);
            rest.split_off(..usize::from(length))?;
        }
        let count = take_count(&mut rest)?;
        let (is_insert, bytes) = (INSERT.contains(&kind), count.div_ceil(8));
        let is_whole =
            |bits: &[u8]| (0..count).all(|column| bits[column / 8] & 1 << (column % 8) != 0);
        let is_update = UPDATE.contains(&kind);
        let is_first_whole = is_whole(rest.get(..bytes)?);
        let is_new_whole =
            if is_update { is_whole(rest.get(bytes..2 * bytes)?) } else { is_first_whole };
        // An event without rows may end a statement.
        if let Some(table) = self.statement.iter_mut().find(|table| table.id == id) {
            table.is_changed |= !is_insert;
            if table.may_be_versioned && !(is_first_whole && is_new_whole) {
                self.risks.insert((table.name.clone(), Risk::PartialRow));
            }
            if !is_new_whole && !DELETE.contains(&kind)
                || kind == PARTIAL_UPDATE
                || is_insert && flags & WITHOUT_CHECKS == WITHOUT_CHECKS
            {
                self.inexact.insert(table.name.clone());
            }
        }
        if flags & ENDS_STATEMENT != 0 {
            self.end_statement();
        }
        Some(())
    }

    /// For a statement whose last rows never came. MySQL drops those if a later statement fails under `LOCK TABLES`.
    fn abandon_statement(&mut self) {
        self.inexact.extend(self.statement.iter().map(|table| table.name.clone()));
    }

    fn end_statement(&mut self) {
        let changed = self.statement.iter().filter(|table| table.is_changed).count();
        for table in self.statement.drain(..).filter(|table| table.may_be_versioned) {
            if changed > usize::from(table.is_changed) {
                self.risks.insert((table.name, Risk::Cascade));
            } else if table.is_changed {
                self.risks.insert((table.name, Risk::OwnCascade));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn event(kind: u8, id: u8, flags: u8, rest: &[u8]) -> Vec<u8> {
        [&[kind; HEADER_BYTES][..], &[id, 0, 0, 0, 0, 0, flags, 0], rest].concat()
    }

    /// Table `d`.`p` has two numbers, and `d`.`c` two timestamps.
    fn statement(kind: u8, id: u8, flags: u8, columns: &[u8]) -> Vec<Vec<u8>> {
        vec![
            event(TABLE_MAP, 1, 0, b"\x01d\0\x01p\0\x02\x03\x03"),
            event(TABLE_MAP, 2, 0, b"\x01d\0\x01c\0\x02\x11\x11"),
            event(kind, id, flags | ENDS_STATEMENT, &[&[2], columns].concat()),
        ]
    }

    fn changes(events: &[Vec<u8>]) -> Changes {
        let mut changes = Changes::default();
        events.iter().for_each(|event| _ = changes.add(event));
        changes
    }

    #[test]
    fn the_tables_of_a_statement_without_an_end_are_inexact() {
        let (whole, commit) = (statement(23, 1, 0, &[3]), event(16, 0, 0, &[]));
        let inexact = |parts: &[&[Vec<u8>]]| changes(&parts.concat()).inexact.len();
        let commit = std::slice::from_ref(&commit);
        assert_eq!(inexact(&[&whole, &whole, commit]), 0);
        assert_eq!(inexact(&[&whole[..2], commit]), 2);
        assert_eq!(inexact(&[&whole[..2], &whole, commit]), 2);
    }

    #[test]
    fn only_updates_and_deletes_can_cascade() {
        for (kind, id, expected) in [
            (INSERT[0], 1, None),
            (DELETE[0], 1, Some(Risk::Cascade)),
            (UPDATE[1], 1, Some(Risk::Cascade)),
            (UPDATE[0], 2, Some(Risk::OwnCascade)),
        ] {
            let found = changes(&statement(kind, id, 0, &[3, 3]));
            let expected = expected.map(|how| (("d".to_owned(), "c".to_owned()), how));
            assert_eq!(found.risks.first(), expected.as_ref(), "kind {kind}");
            assert!(found.tables.len() == 2 && found.inexact.is_empty() && !found.is_opaque);
        }
    }

    #[test]
    fn partial_new_rows_and_unchecked_inserts_are_inexact() {
        for (kind, flags, columns, expected) in [
            (UPDATE[0], 0, [1, 3], 0),
            (UPDATE[0], 0, [3, 2], 1),
            (DELETE[0], WITHOUT_CHECKS, [1, 0], 0),
            (INSERT[0], 2, [3, 0], 0),
            (INSERT[0], WITHOUT_CHECKS, [3, 0], 1),
        ] {
            let found = changes(&statement(kind, 1, flags, &columns));
            assert_eq!(found.inexact.len(), expected, "kind {kind}, {columns:?}");
        }
    }

    #[test]
    fn history_needs_the_whole_old_row() {
        let found = changes(&statement(UPDATE[0], 2, 0, &[1, 3]));
        assert_eq!(found.risks.last().map(|(_, risk)| *risk), Some(Risk::PartialRow));
    }

    /// The same with MySQL's event for rows, which here has two bytes of extras.
    fn with_extras(kind: u8, columns: &[u8]) -> Vec<Vec<u8>> {
        let mut events = statement(kind, 1, 0, &[]);
        events[2] = event(kind, 1, ENDS_STATEMENT, &[&[4, 0, 9, 9, 2], columns].concat());
        events
    }

    fn payload(mut events: Vec<Vec<u8>>) -> Vec<u8> {
        for event in &mut events {
            let length = event.len() as u32;
            event[LENGTH_AT..][..4].copy_from_slice(&length.to_le_bytes());
        }
        let compressed = zstd::encode_all(&events.concat()[..], 1).expect("compressed");
        [&[PAYLOAD; HEADER_BYTES][..], &[2, 1, 0, 3, 3, 252, 9, 9, 0], &compressed].concat()
    }

    #[test]
    fn the_rows_of_mysql_are_read_also_in_a_compressed_transaction() {
        for (kind, columns, expected) in
            [(30, [3, 0], 0), (31, [3, 3], 0), (31, [3, 2], 1), (32, [1, 0], 0), (39, [3, 3], 1)]
        {
            let events = with_extras(kind, &columns);
            for found in [changes(&events), changes(&[payload(events.clone())])] {
                assert_eq!(
                    (found.tables.len(), found.inexact.len(), found.is_opaque),
                    (2, expected, false),
                    "kind {kind}, {columns:?}"
                );
            }
        }
    }

    #[test]
    fn a_compressed_statement_is_opaque_unless_it_only_controls_the_transaction() {
        for (text, is_opaque) in [("BEGIN", false), ("DELETE FROM t", true)] {
            let head = [&[QUERY; HEADER_BYTES][..], &[0; QUERY_HEAD_BYTES + 1]].concat();
            let found = changes(&[payload(vec![[&head, text.as_bytes()].concat()])]);
            assert_eq!(found.is_opaque, is_opaque, "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(57), ..ProptestConfig::default() })]

        #[test]
        fn a_payload_that_is_cut_short_is_opaque_and_damage_causes_no_panic(at in any::<prop::sample::Index>(), byte: u8) {
            let mut event = payload(with_extras(31, &[3, 3]));
            let at = HEADER_BYTES + at.index(event.len() - HEADER_BYTES);
            prop_assert!(changes(&[event[..at].to_vec()]).is_opaque);
            event[at] = byte;
            prop_assert!(changes(&[event]).tables.len() <= 3);
        }

        #[test]
        fn an_event_that_is_cut_short_is_opaque(which in 0..3usize, cut in 1..10usize) {
            let mut events = statement(UPDATE[0], 1, 0, &[3, 3]);
            let length = events[which].len() - cut;
            events[which].truncate(length);
            prop_assert!(changes(&events).is_opaque);
        }

        #[test]
        fn damage_causes_no_panic(damage in proptest::collection::vec((0..3usize, 0..30usize, any::<u8>()), 1..6)) {
            let mut events = statement(UPDATE[0], 1, 0, &[3, 3]);
            damage.into_iter().for_each(|(which, at, byte)| events[which][at] = byte);
            prop_assert!(changes(&events).tables.len() <= 3);
        }
    }
}
