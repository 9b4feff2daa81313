//! Stored generated columns whose values depend on the time zone, such as `DATE()` of a `TIMESTAMP` (rule M27). The binary
//! log has no zone for a row, and the server computes such a column again in two places:
//!
//! - For the old row of a `REPLACE` or an `ON DUPLICATE KEY UPDATE`. InnoDB may then see no change and keep the old value,
//!   while a replica stores the new one. That is skipped.
//! - In 11.8, for every row that it replays (MDEV-36892); its updates do not even log the value. So replicas use the zone that
//!   the writer names in a file of the volume, and a writer that has used another one has them move.
//!
//! Each such column's expression gets a copy of its virtual methods, in which the one that stores the result is ours.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::{OsStr, c_int};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::{Mutex, Once, OnceLock};

use mywire::quote;

use super::notes;
use crate::server::commands;
use crate::server::symbols::{Session, is_series_10, required};
use crate::server::tables::{Layout, SAMPLE, read, try_read, try_write};
use crate::server::zones::{self, Agreed, Zone};
use crate::shim::{self, Shim};
use crate::support::{fatal, lock};

type Store = unsafe extern "C" fn(usize, usize, bool) -> c_int;
/// Runs a statement on this thread. If that succeeds, it returns the session and the result's first value.
type Execute<'a> = &'a dyn Fn(&str) -> Option<(Session, Option<String>)>;

/// In the data directory. No database can have this name, because the server encodes a dot.
const ZONE_FILE: &str = "sixfold.time_zone";
const WORD: usize = size_of::<usize>();
/// The words that are copied before and from the first method. No class has as many.
const BEFORE: usize = 8;
const COPIED: usize = 512;
/// A class's symbol begins with two words that are no methods.
const HEADER_BYTES: usize = 2 * WORD;

#[derive(Clone, Copy)]
struct Known {
    layout: Layout,
    /// The place of the method that stores an expression's result in a column.
    store_at: usize,
    /// 10.11 stores the values that it is given.
    agreed: Option<Agreed>,
}

static KNOWN: OnceLock<Known> = OnceLock::new();
static LEARNED: Once = Once::new();
/// For each class, the address of its methods and that of our copy. The first word of a copy is the original [`Store`].
static COPIES: Mutex<BTreeMap<usize, usize>> = Mutex::new(BTreeMap::new());

thread_local! {
    /// The handler that this thread has last opened, until the layout is known.
    static LAST_OPENED: Cell<usize> = const { Cell::new(0) };
}

/// Runs before the server is declared ready, and before replication can start.
pub(super) fn learn(shim: &Shim, execute: Execute<'_>) {
    match find(shim, execute) {
        Some(known) => _ = KNOWN.get_or_init(|| known),
        None => warn(
            "cannot find this server's generated columns; if a stored one depends on the session's time zone, a replica \
             can have another value until its comparison finds that",
        ),
    }
    LEARNED.call_once(|| ());
}

/// Holds a client that has come to the server's own port before that.
pub fn wait_until_learned() {
    LEARNED.wait();
}

fn warn(text: &str) {
    ipc::sys::write(2, format!("sixfold: {text}\n").as_bytes()).ok(); // there is no other log
}

/// The writer's default, or UTC if that is its host's. A writer of release 0.3.0 names none.
fn agree(shim: &Shim, execute: Execute<'_>) -> Option<Agreed> {
    let own =
        execute("SELECT IF(@@GLOBAL.time_zone = 'SYSTEM', '+00:00', @@GLOBAL.time_zone)")?.1?;
    let path = Path::new(OsStr::from_bytes(&shim.setup.directory)).join(ZONE_FILE);
    let stored = std::fs::read_to_string(&path).ok();
    if !shim.setup.is_replica && stored.as_ref() != Some(&own) {
        // volatile: the volume has it, as every file of the data directory
        notes::unlogged(shim, || std::fs::write(&path, &own))
            .unwrap_or_else(|error| fatal(&format!("cannot write {ZONE_FILE}: {error}")));
    }
    let name = stored.filter(|_| shim.setup.is_replica).unwrap_or(own);
    Agreed::on(&name, |name| {
        Some(Zone::of(execute(&format!("SET time_zone = {}", quote(name)))?.0))
    })
}

fn find(shim: &Shim, execute: Execute<'_>) -> Option<Known> {
    execute(&format!("CREATE TEMPORARY TABLE mysql.sixfold_sample {SAMPLE}"))?;
    // SAFETY: only the addresses are used.
    let [any, reference, store] =
        [c"_ZTV4Item", c"_ZTV10Item_field", c"_ZN4Item13save_in_fieldEP5Fieldb"]
            .map(|name| unsafe { required::<usize>(name) });
    let is_reference = |expression| try_read(expression) == Some([reference + HEADER_BYTES]);
    let methods = try_read::<{ COPIED - BEFORE }>(any + HEADER_BYTES)?;
    Some(Known {
        layout: Layout::find(LAST_OPENED.get(), is_reference)?,
        store_at: methods.iter().position(|method| *method == store)?,
        agreed: if is_series_10() { None } else { Some(agree(shim, execute)?) },
    })
}

/// This thread has opened a table, or has taken one from the server's cache.
///
/// # Safety
/// `handler` is the address of its handler.
pub(super) unsafe fn on_table(handler: usize) {
    let Some(Known { layout, store_at, .. }) = KNOWN.get() else { return LAST_OPENED.set(handler) };
    // SAFETY: the caller's promise. An expression begins with the address of its methods.
    unsafe {
        layout.for_each_stored(handler, |expression| {
            let methods = read(expression, 0);
            if read(methods, *store_at) != store as Store as usize {
                copy_of(methods, *store_at).and_then(|copy| try_write(expression, copy));
            }
        });
    }
}

fn copy_of(methods: usize, store_at: usize) -> Option<usize> {
    let mut copies = lock(&COPIES);
    if let Some(copy) = copies.get(&methods) {
        return Some(*copy);
    }
    let copy = Box::leak(Box::new(try_read::<COPIED>(methods - BEFORE * WORD)?));
    copy[0] = std::mem::replace(&mut copy[BEFORE + store_at], store as Store as usize);
    Some(*copies.entry(methods).or_insert(copy.as_ptr().expose_provenance() + BEFORE * WORD))
}

unsafe extern "C" fn store(expression: usize, column: usize, is_exact: bool) -> c_int {
    let Known { layout, agreed, .. } = *KNOWN.wait();
    // SAFETY: the expression has a copy of its methods. The arguments are passed on.
    let compute = || unsafe {
        let original = read(read(expression, 0) - BEFORE * WORD, 0);
        std::mem::transmute::<usize, Store>(original)(expression, column, is_exact)
    };
    // SAFETY: the server is using the column. If it is this expression's, it is a table's.
    unsafe {
        if layout.stored_expression(column) != Some(expression) {
            return compute();
        }
        if layout.is_in_old_row(column) {
            return 0;
        }
    }
    let Some((shim, session)) = shim::get().zip(Session::current()) else { return compute() };
    let Some(agreed) = agreed.filter(|agreed| !agreed.is(Zone::of(session))) else {
        return compute();
    };
    if shim.setup.is_replica {
        // DDL is logged with its zone, which the replaying thread then keeps.
        let is_row = session.is_replaying() && !commands::commits_implicitly(session.command());
        return if is_row { zones::within(session, agreed.zone, compute) } else { compute() };
    }
    let (result, has_used_zone) = zones::watch(session, compute);
    if has_used_zone {
        static SAID: Once = Once::new();
        SAID.call_once(|| {
            warn(
                "a stored generated column was computed in another time zone than the default, so any replicas move after \
                 each such write; set the parameter default_time_zone to the application's zone",
            );
        });
        notes::on_unrepeatable_row(shim, session);
    }
    result
}
