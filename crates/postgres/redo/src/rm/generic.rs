//! Generic records (`access/generic_xlog.h`), which extensions use: pieces of new page content.

use pgwal::layout::op::generic::DELTA;

use crate::fault::Res;
use crate::page::{HEADER_SIZE, Page};
use crate::step::Step;

/// Whether the delta can have been computed against a page of zeros (X11). The server takes nothing below that page's
/// `pd_lower` of zero for known, so the first fragment then has the whole header and all line pointers.
pub(crate) fn fills_empty_page(step: &Step<'_>) -> bool {
    const LOWER_AT: usize = 12;
    let covers_lower = || -> Res<bool> {
        let mut data = step.data();
        let (at, length) = (data.u16()?, data.u16()?);
        data.take(LOWER_AT)?;
        Ok(at == 0 && usize::from(length) >= HEADER_SIZE && length == data.u16()?)
    };
    covers_lower().unwrap_or(false)
}

/// Applies a Generic record to one of its blocks.
pub(crate) fn redo(step: &Step<'_>, page: &mut Page<'_>) -> Res<()> {
    if step.op() != DELTA {
        return step.unknown_op();
    }
    let mut data = step.data();
    while data.remaining() > 0 {
        let (at, length) = (usize::from(data.u16()?), usize::from(data.u16()?));
        page.put(at, data.take(length)?)?;
    }
    page.check()?;
    let (lower, upper) = (page.lower(), page.upper());
    page.get_mut(lower, upper - lower)?.fill(0);
    step.stamp(page)
}
