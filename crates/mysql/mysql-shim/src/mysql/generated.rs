//! Has a replica store the values of stored generated columns that the writer has logged (`mysql` rule `logged-values-are-kept`).
//!
//! MySQL computes them again for every row that it replays, although the log lacks most of the settings of the session that
//! has written the row, such as its time zone. So while a row event is applied, its table's list of generated columns has
//! only the virtual ones. All addresses are numbers here, and places count words unless they say otherwise.

use std::cell::RefCell;
use std::ffi::{CStr, c_char, c_int};
use std::sync::OnceLock;

use super::session::Session;
use crate::server::methods::replace_method;
use crate::server::symbols::functions;
use crate::server::tables::{read, table_of_handler, try_read};
use crate::support::fatal;

/// The temporary table in which the server's layout is found.
pub const SAMPLE: &[u8] = b"CREATE TEMPORARY TABLE mysql.sixfold_sample (id INT PRIMARY KEY, \
    kept INT AS (id) STORED, computed INT AS (id) VIRTUAL, kept_text TEXT AS (id) STORED, computed_text TEXT AS (id) VIRTUAL)";
/// The words that are searched in a table, in a column and in an event.
const TABLE_WORDS: usize = 128;
const COLUMN_WORDS: usize = 32;
const EVENT_WORDS: usize = 128;
/// A table names its handler here.
const HANDLER_AT: usize = 1;

type Before = unsafe extern "C" fn(usize, usize) -> c_int;
type After = unsafe extern "C" fn(usize, usize, c_int) -> c_int;

/// Each class of row event, and its methods that come before and after its rows.
const EVENTS: [[&CStr; 3]; 3] = [
    [
        c"_ZTV20Write_rows_log_event",
        c"_ZN20Write_rows_log_event24do_before_row_operationsEPK14Relay_log_info",
        c"_ZN20Write_rows_log_event23do_after_row_operationsEPK14Relay_log_infoi",
    ],
    [
        c"_ZTV21Update_rows_log_event",
        c"_ZN21Update_rows_log_event24do_before_row_operationsEPK14Relay_log_info",
        c"_ZN21Update_rows_log_event23do_after_row_operationsEPK14Relay_log_infoi",
    ],
    [
        c"_ZTV21Delete_rows_log_event",
        c"_ZN21Delete_rows_log_event24do_before_row_operationsEPK14Relay_log_info",
        c"_ZN21Delete_rows_log_event23do_after_row_operationsEPK14Relay_log_infoi",
    ],
];

functions! {
    fn temporary_table(session: Session, database: *const c_char, name: *const c_char) -> usize =
        c"_Z20find_temporary_tableP3THDPKcS2_";
}

struct Known {
    /// In a table: the array of its generated columns, which ends with null.
    generated_at: usize,
    /// In a column, in bytes: whether it is stored.
    is_stored_at: usize,
    originals: [(Before, After); 3],
}

static KNOWN: OnceLock<Known> = OnceLock::new();

/// The list that stands in for a table's own.
struct Shortened {
    place: *mut usize,
    own: usize,
    _virtual_columns: Vec<usize>,
}

thread_local! {
    static SHORTENED: RefCell<Option<Shortened>> = const { RefCell::new(None) };
}

/// The places for [`Known`], if exactly one of each fits the sample.
fn find_layout(table: usize) -> Option<(usize, usize)> {
    let is_stored_at = |array: usize| {
        let [columns @ .., 0] = try_read::<5>(array)? else { return None };
        let bytes =
            |column| Some(try_read::<COLUMN_WORDS>(column)?.map(usize::to_ne_bytes).concat());
        let columns: Vec<_> = columns.into_iter().map(bytes).collect::<Option<_>>()?;
        let fits = |at: &usize| columns.iter().map(|column| column[*at]).eq([1, 0, 1, 0]);
        only((0..columns[0].len()).filter(fits))
    };
    let words = try_read::<TABLE_WORDS>(table)?.into_iter().enumerate();
    only(words.filter_map(|(at, array)| Some((at, is_stored_at(array)?))))
}

fn only<T>(mut found: impl Iterator<Item = T>) -> Option<T> {
    found.next().filter(|_| found.next().is_none())
}

/// Runs before replication can start, in a session that has created [`SAMPLE`].
pub fn install(session: Session) {
    // SAFETY: the session is this thread's.
    let sample = unsafe { temporary_table(session, c"mysql".as_ptr(), c"sixfold_sample".as_ptr()) };
    let (generated_at, is_stored_at) = find_layout(sample)
        .unwrap_or_else(|| fatal("cannot find the generated columns in this build of MySQL"));
    let ours: [(Before, After); 3] =
        [(before::<0>, after::<0>), (before::<1>, after::<1>), (before::<2>, after::<2>)];
    let originals = std::array::from_fn(|kind| {
        let ([class, first, last], (before, after)) = (EVENTS[kind], ours[kind]);
        // SAFETY: ours have the methods' types, and no event is applied yet.
        unsafe { (replace_method(class, first, before), replace_method(class, last, after)) }
    });
    KNOWN.get_or_init(|| Known { generated_at, is_stored_at, originals });
}

/// # Safety
/// The event is being applied, and so has its table.
unsafe fn table_of_event(event: usize) -> usize {
    static TABLE_AT: OnceLock<usize> = OnceLock::new();
    let is_table = |at: &usize| {
        let [table] = try_read(event + at * size_of::<usize>())?;
        let handler = try_read::<{ HANDLER_AT + 1 }>(table)?[HANDLER_AT];
        (table_of_handler(handler)? == table).then_some(())
    };
    let find = || (0..EVENT_WORDS).find(|at| is_table(at).is_some());
    let at = TABLE_AT.get_or_init(|| {
        find().unwrap_or_else(|| fatal("cannot find an event's table in this build of MySQL"))
    });
    // SAFETY: the caller's promise.
    unsafe { read(event, *at) }
}

unsafe extern "C" fn before<const KIND: usize>(event: usize, replay: usize) -> c_int {
    let known = KNOWN.wait();
    // SAFETY: only this thread is using the event's table. The server calls `after` whatever becomes of the rows.
    unsafe {
        let result = (known.originals[KIND].0)(event, replay);
        let place = std::ptr::with_exposed_provenance_mut::<usize>(table_of_event(event))
            .add(known.generated_at);
        let own = place.read();
        if own != 0 {
            let is_virtual = |column: &usize| {
                *std::ptr::with_exposed_provenance::<u8>(column + known.is_stored_at) == 0
            };
            let columns = (0..).map(|index| read(own, index)).take_while(|column| *column != 0);
            let kept: Vec<_> = columns.filter(is_virtual).chain([0]).collect();
            place.write(kept.as_ptr().expose_provenance());
            SHORTENED.set(Some(Shortened { place, own, _virtual_columns: kept }));
        }
        result
    }
}

unsafe extern "C" fn after<const KIND: usize>(event: usize, replay: usize, error: c_int) -> c_int {
    // SAFETY: the table is still open. The arguments are passed on.
    unsafe {
        if let Some(shortened) = SHORTENED.take() {
            shortened.place.write(shortened.own);
        }
        (KNOWN.wait().originals[KIND].1)(event, replay, error)
    }
}
