//! The stored generated columns of an open table. The server's structures change between releases, so their layout is
//! found by looking at a table whose definition is known. All addresses are numbers here, and places count words.

use std::io::{Read as _, Write as _, pipe};
use std::os::fd::AsRawFd as _;

use interpose::raw;

/// The table that [`Layout::find`] looks at.
pub const SAMPLE: &str =
    "(id INT PRIMARY KEY, kept INT AS (id) STORED, computed INT AS (id) VIRTUAL) ENGINE = InnoDB";

/// A handler names its table, and a table its own handler.
const TABLE_AT: usize = 2;
const HANDLER_AT: usize = 1;
/// In a column: the address of its value in a row buffer.
const VALUE_AT: usize = 1;
/// What a formula is for.
const VIRTUAL: u32 = 0;
const STORED: u32 = 1;
/// The words of a table or a column, and of a formula, that are searched.
const SEARCHED: usize = 48;
const SEARCHED_IN_FORMULA: usize = 5;
/// Where `kept` is in a row: after a byte of null flags, and `id`.
const KEPT_OFFSET: usize = 5;

#[derive(Clone, Copy)]
pub struct Layout {
    /// In a table: the array of its generated columns, which ends with null, and the first of its two row buffers.
    generated_at: usize,
    rows_at: usize,
    /// In a column: its table, and its formula.
    table_at: usize,
    formula_at: usize,
    /// In a formula: what it is for, and its expression.
    purpose_at: usize,
    expression_at: usize,
}

impl Layout {
    /// For the handler of an open [`SAMPLE`]. `is_column_reference` recognizes the expression `id`.
    pub fn find(handler: usize, is_column_reference: impl Fn(usize) -> bool) -> Option<Layout> {
        let table = table_of_handler(handler)?;
        let words = try_read::<SEARCHED>(table).filter(|words| words[HANDLER_AT] == handler)?;
        let in_formulas = |kept, computed| {
            let kept = try_read::<SEARCHED_IN_FORMULA>(kept)?;
            let computed = try_read::<SEARCHED_IN_FORMULA>(computed)?;
            let pairs = || kept.into_iter().zip(computed);
            let is_purpose = |(kept, computed)| [kept as u32, computed as u32] == [STORED, VIRTUAL];
            let is_expression =
                |(kept, computed)| is_column_reference(kept) && is_column_reference(computed);
            pairs().position(is_purpose).zip(pairs().position(is_expression))
        };
        words.iter().enumerate().find_map(|(generated_at, array)| {
            let [kept, computed, 0] = try_read(*array)? else { return None };
            let kept = try_read::<SEARCHED>(kept)?;
            let computed = try_read::<SEARCHED>(computed)?;
            let row = kept[VALUE_AT].checked_sub(KEPT_OFFSET)?;
            let (formula_at, (purpose_at, expression_at)) =
                (0..SEARCHED).find_map(|at| Some((at, in_formulas(kept[at], computed[at])?)))?;
            Some(Layout {
                generated_at,
                rows_at: words.windows(2).position(|rows| rows[0] == row && rows[1] > row)?,
                table_at: kept.iter().position(|word| *word == table)?,
                formula_at,
                purpose_at,
                expression_at,
            })
        })
    }

    /// Visits the expression of each stored generated column, unless this is a partition's handler or a second one.
    ///
    /// # Safety
    /// `handler` is open, and this thread is using it.
    pub unsafe fn for_each_stored(self, handler: usize, mut visit: impl FnMut(usize)) {
        // SAFETY: the caller's promise.
        unsafe {
            let table = read(handler, TABLE_AT);
            if table == 0 || read(table, HANDLER_AT) != handler {
                return;
            }
            let array = read(table, self.generated_at);
            let columns = (0..).take_while(|_| array != 0).map(|index| read(array, index));
            for column in columns.take_while(|column| *column != 0) {
                self.stored_expression(column).into_iter().for_each(&mut visit);
            }
        }
    }

    /// `None` unless it is a stored generated column.
    ///
    /// # Safety
    /// `column` is one that this thread is using.
    pub unsafe fn stored_expression(self, column: usize) -> Option<usize> {
        // SAFETY: the caller's promise.
        unsafe {
            let formula = read(column, self.formula_at);
            let is_stored = formula != 0 && read(formula, self.purpose_at) as u32 == STORED;
            is_stored.then(|| read(formula, self.expression_at))
        }
    }

    /// Whether the column stands for its value in the table's second buffer, which has the row as it was read.
    ///
    /// # Safety
    /// `column` belongs to a table that this thread is using.
    pub unsafe fn is_in_old_row(self, column: usize) -> bool {
        // SAFETY: the caller's promise.
        unsafe {
            let table = read(column, self.table_at);
            let new = read(table, self.rows_at);
            let old = read(table, self.rows_at + 1);
            (old..old + old.saturating_sub(new)).contains(&read(column, VALUE_AT))
        }
    }
}

/// What the object at this address names as its table, if it is a handler of either server.
pub fn table_of_handler(handler: usize) -> Option<usize> {
    Some(try_read::<{ TABLE_AT + 1 }>(handler)?[TABLE_AT])
}

/// # Safety
/// The word is readable.
pub unsafe fn read(address: usize, index: usize) -> usize {
    // SAFETY: the caller's promise.
    unsafe { *std::ptr::with_exposed_provenance::<usize>(address).add(index) }
}

/// Reads words through the kernel, which reports a bad address as an error.
pub fn try_read<const COUNT: usize>(address: usize) -> Option<[usize; COUNT]> {
    let (mut reader, writer) = pipe().ok()?;
    let mut bytes = [[0; size_of::<usize>()]; COUNT];
    let length = size_of_val(&bytes);
    let from = std::ptr::with_exposed_provenance(address);
    // SAFETY: only the kernel follows the address. A pipe has room for a page at least.
    let written = unsafe { raw::write(writer.as_raw_fd(), from, length) };
    (written == length.cast_signed()).then_some(())?;
    reader.read_exact(bytes.as_flattened_mut()).ok()?;
    Some(bytes.map(usize::from_ne_bytes))
}

/// Writes a word in the same way, and so leaves a constant as it is.
///
/// # Safety
/// If the word is writable, it may have this value.
pub unsafe fn try_write(address: usize, value: usize) -> Option<()> {
    let (reader, mut writer) = pipe().ok()?;
    writer.write_all(&value.to_ne_bytes()).ok()?;
    let into = std::ptr::with_exposed_provenance_mut(address);
    // SAFETY: the caller's promise.
    (unsafe { raw::read(reader.as_raw_fd(), into, size_of::<usize>()) } > 0).then_some(())
}
