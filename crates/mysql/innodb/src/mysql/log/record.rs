//! Splits the log's stream into mini-transactions, and those into records.

use super::block::Position;
use super::input::{CUT_SHORT, Input};
use super::operation::Operation;
use crate::error::{Error, Result};
use crate::log::PageId;
use crate::mysql::page::check_space_flags;

/// This bit of a record's type says that the record is a whole mini-transaction.
pub(in crate::mysql) const SINGLE: u8 = 0x80;
/// Types of records that change no page.
const END: u8 = 31;
const PADDING: u8 = 32;
const CREATE_FILE: u8 = 33;
const RENAME_FILE: u8 = 34;
const DELETE_FILE: u8 = 35;
const INDEX_BUILT: u8 = 61;
pub(in crate::mysql) const COUNTER: u8 = 62;
const EXTEND_FILE: u8 = 65;
/// The kinds of a counter.
pub(in crate::mysql) const CORRUPT_INDEXES: u8 = 1;
pub(in crate::mysql) const AUTO_INCREMENT: u8 = 2;

/// One record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// A change to a page.
    Page(PageId, Operation<'a>),
    /// A value that the server stores with its table only at the next checkpoint.
    Counter(Counter<'a>),
    /// The index with this root was built without redo, and all its pages have been written.
    IndexBuilt(PageId),
    /// This tablespace is about to be deleted.
    SpaceDeleted(u32),
    /// Padding, the end of a mini-transaction, or the announcement of another file operation. A volume follows the file
    /// operations themselves.
    Other,
}

/// A new value of a table's counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counter<'a> {
    /// InnoDB's id of the table.
    pub table: u64,
    /// DDL raises this when it lowers the value.
    pub version: u64,
    /// The value.
    pub value: CounterValue<'a>,
}

/// See [`Counter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterValue<'a> {
    /// The highest auto-increment value that was used.
    AutoIncrement(u64),
    /// Indexes that the server has found corrupt, each as its tablespace and its id.
    CorruptIndexes(&'a [[u8; 12]]),
}

impl<'a> Counter<'a> {
    fn read(input: &mut Input<'a>) -> Result<Counter<'a>> {
        let (table, version) = (input.long()?, input.long()?);
        let value = match input.byte()? {
            AUTO_INCREMENT => CounterValue::AutoIncrement(input.long()?),
            CORRUPT_INDEXES => {
                let count = usize::from(input.byte()?);
                CounterValue::CorruptIndexes(input.bytes(12 * count)?.as_chunks().0)
            }
            kind => return Err(Error::Unsupported(format!("a table's counter of kind {kind}"))),
        };
        Ok(Counter { table, version, value })
    }
}

// A record is large, and most callers use little of it. Inlined, it is not copied from one result into the next.
#[inline(always)]
fn read<'a>(input: &mut Input<'a>) -> Result<Record<'a>> {
    let kind = input.byte()? & !SINGLE;
    match kind {
        END | PADDING => return Ok(Record::Other),
        COUNTER => return Counter::read(input).map(Record::Counter),
        _ => {}
    }
    let id = PageId { space: input.number()?, page: input.number()? };
    match kind {
        CREATE_FILE => {
            check_space_flags(u32::from_be_bytes(input.array()?))?;
            input.counted().map(|_path| Record::Other)
        }
        RENAME_FILE => input.counted().and_then(|_from| input.counted()).map(|_to| Record::Other),
        DELETE_FILE => input.counted().map(|_path| Record::SpaceDeleted(id.space)),
        EXTEND_FILE => input.bytes(16).map(|_range| Record::Other),
        INDEX_BUILT => input.bytes(8).map(|_index| Record::IndexBuilt(id)),
        _ => Ok(Record::Page(id, Operation::read(kind, input)?)),
    }
}

/// The records of whole mini-transactions. It ends after an error.
#[derive(Clone, Debug)]
pub struct Records<'a>(Input<'a>);

impl<'a> Records<'a> {
    /// Reads these bytes.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Records<'a> {
        Records(Input(bytes))
    }

    /// The type number of the next record.
    #[must_use]
    pub fn next_type(&self) -> Option<u8> {
        self.0.0.first().map(|kind| kind & !SINGLE)
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>>;

    #[inline(always)] // As `read`.
    fn next(&mut self) -> Option<Self::Item> {
        if self.0.0.is_empty() {
            return None;
        }
        Some(read(&mut self.0).inspect_err(|_| self.0.0 = &[]))
    }
}

/// A complete mini-transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mtr<'a> {
    /// Its bytes.
    pub records: &'a [u8],
    /// Where it ends.
    pub end: Position,
}

/// The complete mini-transactions at the start of some bytes. It ends after an error.
#[derive(Clone, Debug)]
pub struct Mtrs<'a> {
    rest: &'a [u8],
    position: Position,
}

impl<'a> Mtrs<'a> {
    /// Reads bytes of the log, which begin with a mini-transaction at `start`.
    #[must_use]
    pub fn new(start: Position, bytes: &'a [u8]) -> Mtrs<'a> {
        Mtrs { rest: bytes, position: start }
    }

    /// Where the next one begins.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }
}

fn skip_mtr(input: &mut Input<'_>) -> Result<()> {
    if input.0.first().is_some_and(|kind| kind & SINGLE != 0 || *kind == PADDING) {
        return read(input).map(drop);
    }
    loop {
        match input.0.first() {
            Some(&END) => return read(input).map(drop),
            Some(SINGLE..) => return Err(Error::Malformed("a mini-transaction has no end")),
            _ => read(input)?,
        };
    }
}

impl<'a> Iterator for Mtrs<'a> {
    type Item = Result<Mtr<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut input = Input(std::mem::take(&mut self.rest));
        match input.span(skip_mtr) {
            Ok(records) => {
                self.rest = input.0;
                self.position = self.position.plus(records.len());
                Some(Ok(Mtr { records, end: self.position }))
            }
            Err(error) if error == CUT_SHORT => None,
            Err(error) => Some(Err(error)),
        }
    }
}
