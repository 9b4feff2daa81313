//! The description of an index that comes with every record about its rows. A storage node needs no dictionary.
//!
//! ```text
//! 1  flags  [fields: u16]  [key fields: u16  a width for each field: u16...]  [count: u16  moved field...]
//!           not for a plain   for compact rows                                 for a table with row versions
//!           redundant table
//! moved field   number: u16  place in the row: u16  [version that added it: u8]  [version that dropped it: u8]
//! ```
//!
//! Adding or dropping a column instantly begins a new *row version*, and leaves the existing rows as they are.

use super::input::Input;
use crate::error::{Error, Result};
use crate::page::Format;

const DESCRIPTION_VERSION: u8 = 1;
const COMPACT: u8 = 1;
const VERSIONED: u8 = 2;
/// The server's limit.
const FIELDS_MAX: usize = 1023;
/// Bits of a width.
const NOT_NULL: usize = 0x8000;
const LONG: usize = 0x7fff;
/// Bits of a moved field's place.
const WAS_ADDED: usize = 0x8000;
const WAS_DROPPED: usize = 0x4000;

/// An index as one record describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Index<'a> {
    /// The format of its rows.
    pub format: Format,
    /// Its fields, including dropped ones. Zero if it is not described, because its rows describe themselves.
    fields: usize,
    /// How many of them a row above the leaves has before its child's number.
    pub key_fields: usize,
    widths: &'a [u8],
    moved: &'a [u8],
}

/// How a compact row stores the length of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::mysql) enum Width {
    /// Not at all.
    Fixed(usize),
    /// In one byte.
    Short,
    /// In one byte up to 127, and otherwise in two.
    Long,
}

/// A field of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::mysql) struct Column {
    /// How updates name it.
    pub number: usize,
    pub width: Width,
    pub is_nullable: bool,
    added_in: u8,
    dropped_in: Option<u8>,
}

impl Column {
    /// Whether rows of this version store it.
    pub fn is_in(&self, version: u8) -> bool {
        self.added_in <= version && self.dropped_in.is_none_or(|dropped| version < dropped)
    }
}

struct MovedField {
    number: usize,
    place: usize,
    added_in: Option<u8>,
    dropped_in: Option<u8>,
}

impl MovedField {
    fn read(input: &mut Input<'_>) -> Result<MovedField> {
        let (number, marked) = (input.short()?, input.short()?);
        let mut version = |bit: usize| (marked & bit != 0).then(|| input.byte()).transpose();
        let (added_in, dropped_in) = (version(WAS_ADDED)?, version(WAS_DROPPED)?);
        Ok(MovedField { number, place: marked & !(WAS_ADDED | WAS_DROPPED), added_in, dropped_in })
    }
}

impl<'a> Index<'a> {
    #[inline(always)] // As `record::read`.
    pub(super) fn read(input: &mut Input<'a>) -> Result<Index<'a>> {
        let [version, flags] = input.array()?;
        if version != DESCRIPTION_VERSION || flags & !(COMPACT | VERSIONED) != 0 {
            return Err(Error::Unsupported(format!(
                "an index description of version {version} with flags {flags:#x} (from a later \
                 MySQL, or of a table that got a column instantly before 8.0.29)"
            )));
        }
        let format = if flags & COMPACT == 0 { Format::Redundant } else { Format::Compact };
        let fields = if flags == 0 { 0 } else { input.short()? };
        if fields > FIELDS_MAX {
            return Err(Error::Malformed("an index has too many fields"));
        }
        let mut index = Index { format, fields, key_fields: 0, widths: &[], moved: &[] };
        if format == Format::Compact {
            index.key_fields = input.short()?;
            index.widths = input.bytes(2 * fields)?;
        }
        if flags & VERSIONED != 0 {
            let count = input.short()?;
            index.moved = input
                .span(|input| (0..count).try_for_each(|_| MovedField::read(input).map(drop)))?;
        }
        Ok(index)
    }

    fn column(&self, number: usize) -> Column {
        let width = self.widths.as_chunks().0.get(number);
        let described = width.map_or(0, |bytes| usize::from(u16::from_be_bytes(*bytes)));
        let width = match described & !NOT_NULL {
            0 => Width::Short,
            LONG => Width::Long,
            bytes => Width::Fixed(bytes),
        };
        let is_nullable = described & NOT_NULL == 0;
        Column { number, width, is_nullable, added_in: 0, dropped_in: None }
    }

    /// The fields in the order in which rows store them. Those that have not moved keep their order among themselves.
    pub(in crate::mysql) fn columns(&self) -> Result<Vec<Column>> {
        const CONTRADICTS: Error = Error::Malformed("an index description contradicts itself");
        if self.moved.is_empty() {
            return Ok((0..self.fields).map(|number| self.column(number)).collect());
        }
        let (mut places, mut has_moved) = (vec![None; self.fields], vec![false; self.fields]);
        let mut input = Input(self.moved);
        while !input.0.is_empty() {
            let MovedField { number, place, added_in, dropped_in } = MovedField::read(&mut input)?;
            *has_moved.get_mut(number).filter(|has_moved| !**has_moved).ok_or(CONTRADICTS)? = true;
            let place = places.get_mut(place).filter(|place| place.is_none()).ok_or(CONTRADICTS)?;
            *place =
                Some(Column { added_in: added_in.unwrap_or(0), dropped_in, ..self.column(number) });
        }
        let mut others = (0..self.fields).filter(|number| !has_moved[*number]);
        let fill = |place: Option<Column>| place.or_else(|| Some(self.column(others.next()?)));
        places.into_iter().map(fill).collect::<Option<_>>().ok_or(CONTRADICTS)
    }
}
