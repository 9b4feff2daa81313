//! The records that change a page, by type number. A row is named by its address in the page.

use super::index::Index;
use super::input::Input;
use crate::error::{Error, Result};
use crate::page::Format;

/// The values of a page's type field for the three kinds of index.
const BTREE: u16 = 0x45bf;
const RTREE: u16 = 0x45be;
const DICTIONARY_COPY: u16 = 0x45bd;
/// This flag says that a change leaves the row's transaction as it is.
const KEEPS_STAMP: u8 = 4;
/// The length of a field that is NULL.
const NULL: u32 = u32::MAX;
/// MySQL 8.4 adds this to the number of a virtual column.
const VIRTUAL: usize = 1023;

/// What happens to a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation<'a> {
    /// It becomes blank.
    Init,
    /// A number is stored.
    Number {
        /// Where.
        at: usize,
        /// In how many bytes.
        width: usize,
        /// The number, which fits.
        value: u64,
    },
    /// Bytes are stored at an offset.
    Write(usize, &'a [u8]),
    /// It becomes an empty bitmap of the change buffer.
    InitBitmap,
    /// It becomes an empty index page, with this value in its type field.
    InitIndex(Format, u16),
    /// A row is inserted after the one at this address.
    Insert(Index<'a>, usize, NewRow<'a>),
    /// An empty index page gets rows.
    Fill(Index<'a>, NewRows<'a>),
    /// A row is removed.
    Delete(Index<'a>, usize),
    /// The rows before this one are removed.
    DeleteBefore(Index<'a>, usize),
    /// This row and all after it are removed.
    DeleteFrom(Index<'a>, usize),
    /// The rows are stored again, in key order and without gaps.
    Reorganize(Index<'a>),
    /// A row's delete mark is set or cleared.
    MarkDeleted {
        /// The row.
        row: usize,
        /// Whether it has the mark afterwards.
        is_deleted: bool,
        /// In a clustered index, the transaction that does it.
        stamp: Option<(Index<'a>, Stamp)>,
    },
    /// A row is marked as the lowest of its level.
    MarkLowest(usize),
    /// Fields of a row get values of the same length.
    Update(Index<'a>, Update<'a>),
    /// It becomes an empty undo page for this kind of undo records.
    InitUndo(u32),
    /// An undo record is appended.
    AppendUndo(&'a [u8]),
    /// The free end of an undo page is wiped.
    EraseUndo,
    /// An undo log begins for this transaction, after the logs that the page has.
    BeginUndo(u64),
    /// An undo log begins for this transaction, in place of the log that the page has.
    ReuseUndo(u64),
}

/// A new row. It begins with the same bytes as the row before it, from the start of the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewRow<'a> {
    /// Its marks and kind, the length of its header, and the count of shared bytes. `None` if it has the marks, kind and
    /// lengths of the row before it.
    pub shape: Option<(u8, usize, usize)>,
    /// The bytes after the shared ones.
    pub literal: &'a [u8],
}

impl<'a> NewRow<'a> {
    #[inline(always)] // As `record::read`.
    fn read(input: &mut Input<'a>) -> Result<NewRow<'a>> {
        let packed = input.size()?;
        let shape = match packed & 1 {
            0 => None,
            _ => Some((input.byte()?, input.size()?, input.size()?)),
        };
        Ok(NewRow { shape, literal: input.bytes(within_limit(packed >> 1)?)? })
    }
}

/// New rows in key order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewRows<'a>(Input<'a>);

impl<'a> Iterator for NewRows<'a> {
    type Item = Result<NewRow<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        (!self.0.0.is_empty()).then(|| NewRow::read(&mut self.0).inspect_err(|_| self.0.0 = &[]))
    }
}

/// The two system fields of a clustered row: the transaction that changed it last, and where its undo record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The number of the first. Zero for a secondary index, which has none.
    pub field: usize,
    /// Their values.
    pub bytes: [u8; 13],
}

impl Stamp {
    fn read(input: &mut Input<'_>) -> Result<Stamp> {
        let mut stamp = Stamp { field: input.size()?, bytes: [0; 13] };
        stamp.bytes[6..].copy_from_slice(input.bytes(7)?);
        stamp.bytes[..6].copy_from_slice(&input.wide()?.to_be_bytes()[2..]);
        Ok(stamp)
    }
}

/// A change within a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Update<'a> {
    /// The row.
    pub row: usize,
    /// Its marks afterwards.
    pub marks: u8,
    /// Its system fields, if they change.
    pub stamp: Option<Stamp>,
    /// The other fields that change.
    pub fields: Fields<'a>,
}

/// The number and the new value of each changed field; `None` is NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fields<'a> {
    input: Input<'a>,
    /// Only a secondary index stores virtual columns.
    stores_virtual: bool,
}

fn read_field<'a>(input: &mut Input<'a>) -> Result<(usize, Option<&'a [u8]>)> {
    match (input.size()?, input.number()?) {
        (number, NULL) => Ok((number, None)),
        (number, length) => Ok((number, Some(input.bytes(within_limit(length as usize)?)?))),
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (usize, Option<&'a [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        // The bytes were checked when the record was read, so the only error is their end.
        let mut fields = std::iter::from_fn(|| read_field(&mut self.input).ok());
        let (number, value) =
            fields.find(|(number, _)| *number < VIRTUAL || self.stores_virtual)?;
        Some((number % VIRTUAL, value))
    }
}

impl<'a> Update<'a> {
    fn read(input: &mut Input<'a>) -> Result<Update<'a>> {
        let (flags, stamp) = (input.byte()?, Stamp::read(input)?);
        let (row, marks, count) = (input.short()?, input.byte()?, within_limit(input.size()?)?);
        let fields =
            input.span(|input| (0..count).try_for_each(|_| read_field(input).map(drop)))?;
        let fields = Fields { input: Input(fields), stores_virtual: stamp.field == 0 };
        Ok(Update { row, marks, stamp: (flags & KEEPS_STAMP == 0).then_some(stamp), fields })
    }
}

/// Refuses a length that no page could need, so that a reader does not wait for so many bytes.
fn within_limit(length: usize) -> Result<usize> {
    if length < 1 << 20 { Ok(length) } else { Err(Error::Malformed("a length is too large")) }
}

impl<'a> Operation<'a> {
    /// Reads the payload of a record of this type.
    #[inline(always)] // As `record::read`.
    pub(super) fn read(kind: u8, input: &mut Input<'a>) -> Result<Operation<'a>> {
        Ok(match kind {
            1 | 2 | 4 | 8 => Operation::read_number(kind.into(), input)?,
            11 => {
                let (is_deleted, row) = (input.byte()? != 0, input.short()?);
                Operation::MarkDeleted { row, is_deleted, stamp: None }
            }
            19 => Operation::InitIndex(Format::Redundant, BTREE),
            20 => Operation::AppendUndo(input.counted()?),
            21 => Operation::EraseUndo,
            22 => Operation::InitUndo(input.number()?),
            24 => Operation::ReuseUndo(input.wide()?),
            25 => Operation::BeginUndo(input.wide()?),
            26 | 36 => Operation::MarkLowest(input.short()?),
            27 => Operation::InitBitmap,
            30 => Operation::Write(input.short()?, input.counted()?),
            37 => Operation::InitIndex(Format::Compact, BTREE),
            57 => Operation::InitIndex(Format::Redundant, RTREE),
            58 => Operation::InitIndex(Format::Compact, RTREE),
            59 => Operation::Init,
            63 => Operation::InitIndex(Format::Redundant, DICTIONARY_COPY),
            64 => Operation::InitIndex(Format::Compact, DICTIONARY_COPY),
            67 => Operation::Insert(Index::read(input)?, input.short()?, NewRow::read(input)?),
            68 => {
                let (index, [flags, mark]) = (Index::read(input)?, input.array()?);
                let (stamp, row) = (Stamp::read(input)?, input.short()?);
                let stamp = (flags & KEEPS_STAMP == 0).then_some((index, stamp));
                Operation::MarkDeleted { row, is_deleted: mark != 0, stamp }
            }
            69 => Operation::Delete(Index::read(input)?, input.short()?),
            70 => Operation::Update(Index::read(input)?, Update::read(input)?),
            71 => {
                let (index, length) = (Index::read(input)?, u32::from_be_bytes(input.array()?));
                Operation::Fill(index, NewRows(Input(input.bytes(within_limit(length as usize)?)?)))
            }
            72 => Operation::Reorganize(Index::read(input)?),
            75 => Operation::DeleteFrom(Index::read(input)?, input.short()?),
            76 => Operation::DeleteBefore(Index::read(input)?, input.short()?),
            48..=51 | 73 | 74 => {
                return Err(Error::Unsupported(format!("type {kind}, of a compressed table")));
            }
            _ => return Err(Error::Unsupported(format!("type {kind}"))),
        })
    }

    #[inline(always)] // As `record::read`.
    fn read_number(width: usize, input: &mut Input<'a>) -> Result<Operation<'a>> {
        let at = input.short()?;
        let value = if width == 8 { input.wide()? } else { input.number()?.into() };
        if width < 8 && value >> (8 * width) != 0 {
            return Err(Error::Malformed("a number is too large for its field"));
        }
        Ok(Operation::Number { at, width, value })
    }

    /// Whether it makes an empty B-tree page, which is the only kind that the server fills without redo.
    #[must_use]
    pub fn begins_btree_page(&self) -> bool {
        matches!(self, Operation::InitIndex(_, BTREE))
    }
}
