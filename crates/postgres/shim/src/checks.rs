//! Refuses to start a server that is not as this library assumes (rule L120).
//!
//! A server is asked for its own names of the numbers that the library uses. What shows only later is checked where it
//! is used, and reported with [`unsupported`]. `docs/internals/postgres-versions.md` lists every assumption.

use std::ffi::{CStr, c_char, c_int};

use seam::PathText;

use crate::{driver, slots, symbols, version, worker};

/// Symbols that are looked up only when they are needed. `worker::abi` and `sql::abi` require their own.
const REQUIRED: &[&CStr] = &[
    c"GetCurrentReplayRecPtr",
    c"InRecovery",
    c"IsUnderPostmaster",
    c"MyBackendType",
    c"MyPMChildSlot",
    c"MyProcPort",
    c"get_role_password",
];

/// Features without which the server is slower, but correct.
const OPTIONAL: &[(&str, &[&CStr])] = &[
    (
        "the pacing of bulk loads",
        &[
            c"pgWalUsage",
            c"InterruptHoldoffCount",
            c"CritSectionCount",
            c"GetCurrentTransactionStartTimestamp",
            c"XactLastRecEnd",
            c"WalWriterFlushAfter",
            c"XLogSetAsyncXactLSN",
        ],
    ),
    (
        "restoring autovacuum's row counts",
        &[c"RelidByRelfilenode", c"pgstat_get_entry_ref_locked", c"pgstat_unlock_entry"],
    ),
    (
        "logging ANALYZE for autovacuum's row counts",
        &[
            c"smgrGetPendingDeletes",
            c"RelationIdGetRelation",
            c"RelationClose",
            c"GetCurrentStatementStartTimestamp",
            c"pgstat_get_entry_ref",
            c"pg_stat_get_xact_tuples_inserted",
            c"pg_stat_get_xact_tuples_updated",
            c"pg_stat_get_xact_tuples_deleted",
        ],
    ),
    (
        "prewarming a replica's buffers",
        &[
            c"RelidByRelfilenode",
            c"die",
            c"ConditionalLockRelationOid",
            c"try_relation_open",
            c"relation_close",
            c"RelationGetNumberOfBlocksInFork",
            c"have_free_buffer",
            c"ReadBuffer",
            c"ReleaseBuffer",
        ],
    ),
];

/// Settings that show how the server was compiled.
const COMPILED: [(&CStr, &CStr); 4] = [
    (c"block_size", c"8192"),
    (c"wal_block_size", c"8192"),
    (c"segment_size", c"131072"),
    (c"max_identifier_length", c"63"),
];

/// How the server tells its name for a number.
#[derive(Clone, Copy)]
pub enum Names {
    /// This function takes the number.
    Function(&'static CStr),
    /// This function takes that class, and then the number.
    InClass(&'static CStr, c_int),
    /// This array has the number as its index.
    Array(&'static CStr),
}

/// A number, and the name that the server must have for it.
pub type Constant = (Names, c_int, &'static CStr);

/// Logs an assumption that does not hold, and returns the errno with which to refuse.
pub fn unsupported(parts: &[&[u8]]) -> i32 {
    let mut line = PathText::new();
    line.push(b"sixfold: this server is not a supported PostgreSQL; ");
    for part in parts {
        line.push(part);
    }
    line.push(b". Update Sixfold, or install a PostgreSQL release that `sixfold doctor` accepts\n");
    driver::complain(line.as_bytes());
    libc::ENOTSUP
}

/// The same for a missing symbol.
pub fn lacks(symbol: &[u8]) -> i32 {
    unsupported(&[b"it lacks ", symbol])
}

/// Called when the server creates its lock file. By then it has read its settings.
///
/// # Errors
/// An errno; the reason is in the server's log.
pub fn before_start() -> Result<(), i32> {
    check_build()?;
    for name in REQUIRED.iter().chain(version::abi().required).chain(slots::SYMBOLS) {
        required::<*const u8>(name)?;
    }
    // SAFETY: the variable is a `bool`.
    if unsafe { *required::<*const bool>(c"process_shared_preload_libraries_done")? } {
        return Err(unsupported(&[b"it loads libraries before it creates postmaster.pid"]));
    }
    let constants = [slots::CONSTANTS, worker::CONSTANTS, crate::sql::CONSTANTS];
    constants.into_iter().flatten().copied().try_for_each(check_constant)?;
    check_backend_types()?;
    crate::sql::check_settings()?;
    warn_of_lost_features();
    Ok(())
}

/// `F` must be a function pointer with the symbol's signature, or a pointer to its type, if it is used.
pub fn required<F: Copy>(name: &CStr) -> Result<F, i32> {
    // SAFETY: every `F` is an `unsafe` function or a raw pointer, whose use has its own justification.
    unsafe { symbols::function(name) }.ok_or_else(|| lacks(name.to_bytes()))
}

/// # Safety
/// `text` is null or terminated, and is used before the server changes it.
unsafe fn bytes<'a>(text: *const c_char) -> &'a [u8] {
    // SAFETY: the caller's promise.
    if text.is_null() { b"" } else { unsafe { CStr::from_ptr(text) }.to_bytes() }
}

/// The version was told by symbols, and every offset depends on it.
fn check_build() -> Result<(), i32> {
    let get: unsafe extern "C" fn(*const c_char, bool, bool) -> *const c_char =
        required(c"GetConfigOption")?;
    // SAFETY: with these arguments it raises no error. Each value is used before the next call.
    let setting = |name: &CStr| unsafe { bytes(get(name.as_ptr(), true, false)) };
    let number = setting(c"server_version_num");
    let parsed = std::str::from_utf8(number).ok().and_then(|text| text.parse::<u32>().ok());
    if parsed.map(|number| number / 10_000) != Some(version::major()) {
        return Err(unsupported(&[b"its symbols are not those of version ", number]));
    }
    match COMPILED.into_iter().find(|(name, value)| setting(name) != value.to_bytes()) {
        Some((name, value)) => {
            Err(unsupported(&[b"its ", name.to_bytes(), b" is not ", value.to_bytes()]))
        }
        None => Ok(()),
    }
}

fn check_constant((names, number, expected): Constant) -> Result<(), i32> {
    type OfNumber = unsafe extern "C" fn(c_int) -> *const c_char;
    type OfClass = unsafe extern "C" fn(c_int, c_int) -> *const c_char;
    // SAFETY: these take integers of at most 32 bits, and give null or a static string. Every version has the index.
    let (symbol, found) = unsafe {
        let (symbol, name) = match names {
            Names::Function(symbol) => (symbol, required::<OfNumber>(symbol)?(number)),
            Names::InClass(symbol, class) => (symbol, required::<OfClass>(symbol)?(class, number)),
            Names::Array(symbol) => {
                (symbol, *required::<*const *const c_char>(symbol)?.offset(number as isize))
            }
        };
        (symbol.to_bytes(), bytes(name))
    };
    if found == expected.to_bytes() {
        return Ok(());
    }
    Err(unsupported(&[symbol, b" gives \"", found, b"\" for \"", expected.to_bytes(), b"\""]))
}

fn check_backend_types() -> Result<(), i32> {
    let (types, names) = (&version::abi().backend_types, Names::Function(c"GetBackendTypeDesc"));
    let all = [
        (types.vacuum_launcher, c"autovacuum launcher"),
        (types.vacuum, c"autovacuum worker"),
        (types.client, c"client backend"),
        (types.wal_sender, c"walsender"),
    ];
    let mut all = all.into_iter().chain(types.first_auxiliary.map(|first| (first, c"archiver")));
    all.try_for_each(|(number, name)| check_constant((names, number, name)))?;
    // The postmaster is no auxiliary process either.
    if !symbols::serves_a_client() {
        return Err(unsupported(&[b"it marks auxiliary processes in an unknown way"]));
    }
    Ok(())
}

fn warn_of_lost_features() {
    for (feature, needed) in OPTIONAL {
        if let Some(name) = needed.iter().find(|name| symbols::address(name).is_none()) {
            let mut line = PathText::new();
            line.push(b"sixfold: this server lacks ").push(name.to_bytes()).push(b", so ");
            line.push(feature.as_bytes()).push(b" is off; update Sixfold\n");
            driver::complain(line.as_bytes());
        }
    }
}
