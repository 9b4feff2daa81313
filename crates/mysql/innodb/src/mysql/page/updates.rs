//! Changes within a row: its marks, and fields whose length stays.

use super::rows::Rows;
use crate::error::{Error, Result, fits};
use crate::mysql::log::{Index, Stamp, Update};
use crate::page::bytes::{Page, before};
use crate::page::index::IndexPage;

/// The marks that can change.
const LOWEST: u8 = 0x10;
const DELETED: u8 = 0x20;
const NULL_BIT: u8 = 0x80;

fn set_marks(index: &mut IndexPage<'_>, row: usize, mask: u8, marks: u8) -> Result<()> {
    let marks_at = before(row, index.format.fixed_bytes())?;
    index.check_in_heap(marks_at, row)?;
    index.page.put_bits(marks_at, mask, marks)
}

pub(super) fn mark_lowest(page: Page<'_>, row: usize) -> Result<()> {
    set_marks(&mut IndexPage::open_any(page)?, row, LOWEST, LOWEST)
}

pub(super) fn mark_deleted(
    mut page: Page<'_>,
    row: usize,
    is_deleted: bool,
    stamp: Option<(Index<'_>, Stamp)>,
) -> Result<()> {
    let marks = if is_deleted { DELETED } else { 0 };
    set_marks(&mut IndexPage::open_any(page.reborrow())?, row, DELETED, marks)?;
    stamp.map_or(Ok(()), |(index, stamp)| Rows::open(page, &index)?.stamp(row, stamp))
}

impl Rows<'_> {
    pub fn update(&mut self, update: Update<'_>) -> Result<()> {
        let Update { row, marks, stamp, mut fields } = update;
        set_marks(&mut self.index, row, LOWEST | DELETED, marks)?;
        stamp.map_or(Ok(()), |stamp| self.stamp(row, stamp))?;
        fields.try_for_each(|(number, value)| self.set_field(row, number, value))
    }

    fn stamp(&mut self, row: usize, stamp: Stamp) -> Result<()> {
        let field = self.layout.field(&self.index.page, row, stamp.field)?;
        fits(field.bytes.len() == 6, "a row has no transaction where the record expects one")?;
        self.index.page.put(field.bytes.start, &stamp.bytes)
    }

    fn set_field(&mut self, row: usize, number: usize, value: Option<&[u8]>) -> Result<()> {
        const RESIZES: &str = "an update in place changes the length of a field";
        let field = self.layout.field(&self.index.page, row, number)?;
        let page = &mut self.index.page;
        if field.is_null != value.is_none() {
            let null_at = field.null_at.ok_or(Error::Mismatch(RESIZES))?;
            page.put_bits(null_at, NULL_BIT, if field.is_null { 0 } else { NULL_BIT })?;
            page.fill(field.bytes.start, field.bytes.len(), &[0])?;
        }
        let Some(value) = value else { return Ok(()) };
        fits(value.len() == field.bytes.len(), RESIZES)?;
        page.put(field.bytes.start, value)
    }
}
