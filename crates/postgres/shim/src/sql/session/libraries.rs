//! Makes a library that one server has loaded for a function follow the session to the other (rule L65). Its settings
//! then exist on both, and both check their values.
//!
//! A library is named by the function that made the server load it. The list of those is reported as a setting, which
//! the proxy copies like any other.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::io::Write as _;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};

use pgwire::report::{Origin, Report};

use super::{Flag, HOOKED, functions, hooked, send};
use crate::sql::abi::Server;
use crate::symbols;

pub(super) const SETTING: &CStr = c"sixfold.libraries";
const FUNCTIONS_MAX: usize = 64;
/// An object ID and a comma.
const ENTRY_BYTES_MAX: usize = 11;

/// A kind of object and a right on it.
struct Right {
    catalog: u32,
    mode: u32,
    /// What checks it in PostgreSQL 15.
    check: &'static CStr,
}

const EXECUTE: Right = Right { catalog: 1255, mode: 1 << 7, check: c"pg_proc_aclcheck" };
const USE_SCHEMA: Right = Right { catalog: 2615, mode: 1 << 8, check: c"pg_namespace_aclcheck" };

/// Zero where unused.
static FUNCTIONS: [AtomicU32; FUNCTIONS_MAX] = [const { AtomicU32::new(0) }; FUNCTIONS_MAX];
static HAS_GROWN: Flag = Flag::new();
/// The function that the server has last looked up, or zero; and the size of its list of libraries before that.
static LOOKED_UP: AtomicU32 = AtomicU32::new(0);
static SIZE_BEFORE: AtomicUsize = AtomicUsize::new(0);

/// The server calls this before it looks up a function that is not built in.
pub(super) unsafe extern "C" fn on_lookup(function: u32) -> bool {
    let hooked = hooked();
    settle(hooked.server);
    LOOKED_UP.store(function, Relaxed);
    // SAFETY: the first reads only this process's list; the second is the hook that this one replaces.
    unsafe {
        SIZE_BEFORE.store((hooked.server.EstimateLibraryStateSpace)(), Relaxed);
        hooked.lookup.is_some_and(|next| next(function))
    }
}

/// Notes the last function if a library was loaded since its look-up.
fn settle(server: &Server) {
    let function = LOOKED_UP.swap(0, Relaxed);
    // SAFETY: it reads only this process's list.
    if function != 0 && unsafe { (server.EstimateLibraryStateSpace)() } > SIZE_BEFORE.load(Relaxed)
    {
        add(function);
    }
}

fn add(function: u32) {
    let place = FUNCTIONS.iter().find(|place| [0, function].contains(&place.load(Relaxed)));
    let is_new = place.is_some_and(|place| place.swap(function, Relaxed) != function);
    HAS_GROWN.set(HAS_GROWN.get() || is_new);
}

/// Whether the list has changed since the last call.
pub(super) fn take_change(server: &Server) -> bool {
    settle(server);
    HAS_GROWN.take()
}

pub(super) fn report() {
    let mut text = [0; FUNCTIONS_MAX * ENTRY_BYTES_MAX];
    let mut rest = &mut text[..];
    for function in FUNCTIONS.iter().map(|place| place.load(Relaxed)).take_while(|oid| *oid != 0) {
        write!(rest, "{function},").expect("there is room for every entry");
    }
    let length = FUNCTIONS_MAX * ENTRY_BYTES_MAX - rest.len();
    if length > 0 {
        let (name, value) = (SETTING.to_bytes(), &text[..length]);
        send(Report::Setting { origin: Origin::Session, name, value });
    }
}

/// The check hook of the setting. Any client may set it, so it loads only what the client could load by a call.
pub(super) unsafe extern "C" fn on_set(
    value: *mut *mut c_char,
    _: *mut *mut c_void,
    _: c_int,
) -> bool {
    let Some(server) = HOOKED.get().map(|hooked| hooked.server) else { return true };
    // SAFETY: the server passes the proposed value, null or terminated. Catalogs are read only inside a transaction,
    // and the buffer is larger than `FmgrInfo`.
    unsafe {
        if (*value).is_null() || !(server.IsTransactionState)() {
            return true;
        }
        let listed = CStr::from_ptr(*value).to_str().unwrap_or_default().split(',');
        for function in listed.filter_map(|oid| oid.parse().ok()).filter(|oid| *oid != 0) {
            add(function);
            if let Some(schema) = functions::schema_of(server, function)
                && has_right(server, &USE_SCHEMA, schema)
                && has_right(server, &EXECUTE, function)
            {
                (server.fmgr_info)(function, [0usize; 16].as_mut_ptr().cast());
            }
        }
    }
    true
}

/// # Safety
/// Inside a transaction, for an object that exists.
unsafe fn has_right(server: &Server, right: &Right, object: u32) -> bool {
    type AnyKind = unsafe extern "C" fn(u32, u32, u32, u64) -> c_int;
    type OneKind = unsafe extern "C" fn(u32, u32, u32) -> c_int;
    // SAFETY: the caller's promise. PostgreSQL 15 has a function for each kind, and later versions one for all.
    unsafe {
        let user = (server.GetUserId)();
        let verdict = match symbols::function::<AnyKind>(c"object_aclcheck") {
            Some(check) => Some(check(right.catalog, object, user, right.mode.into())),
            None => symbols::function::<OneKind>(right.check)
                .map(|check| check(object, user, right.mode)),
        };
        verdict == Some(0)
    }
}
