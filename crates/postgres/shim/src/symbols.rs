//! Functions and variables of the server, by name. Other programs that load the library have none.

use std::ffi::{CStr, c_int, c_void};

use crate::version;

/// Kinds of server process that the library treats specially.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backend {
    VacuumLauncher,
    Vacuum,
    Client,
    WalSender,
}

/// The address of a function or variable, given its name in PostgreSQL 15.
pub fn address(name: &CStr) -> Option<*mut c_void> {
    // SAFETY: any symbol has an address.
    unsafe { function(name) }
}

/// The symbol of this name. `F` must be a function pointer with its signature, or a pointer to its type.
pub unsafe fn function<F: Copy>(name: &CStr) -> Option<F> {
    let renamed = version::abi().renamed.iter().find(|(old, _)| *old == name);
    // SAFETY: the caller's promise about `F`.
    unsafe { interpose::symbol(renamed.map_or(name, |(_, new)| new)) }
}

/// This process's kind (`MyBackendType`), if it is one of these.
pub fn backend() -> Option<Backend> {
    let types = &version::abi().backend_types;
    match enumeration(c"MyBackendType")? {
        kind if kind == types.vacuum_launcher => Some(Backend::VacuumLauncher),
        kind if kind == types.vacuum => Some(Backend::Vacuum),
        kind if kind == types.client => Some(Backend::Client),
        kind if kind == types.wal_sender => Some(Backend::WalSender),
        _ => None,
    }
}

/// Whether this is a backend or a WAL sender, not the checkpointer, the startup process or another program.
pub fn serves_a_client() -> bool {
    const NOT_AUXILIARY: c_int = -1;
    match version::abi().backend_types.first_auxiliary {
        Some(first) => enumeration(c"MyBackendType").is_some_and(|kind| kind < first),
        None => enumeration(c"MyAuxProcType") == Some(NOT_AUXILIARY),
    }
}

/// Whether the server does its I/O with io_uring, which would bypass this library.
pub fn uses_io_uring() -> bool {
    const IOMETHOD_WORKER: c_int = 1;
    enumeration(c"io_method").is_some_and(|method| method > IOMETHOD_WORKER)
}

/// The value of a variable that is an enum of C.
fn enumeration(name: &CStr) -> Option<c_int> {
    // SAFETY: the callers name such variables only.
    Some(unsafe { address(name)?.cast::<c_int>().read_volatile() })
}

/// The database that this process is connected to; zero for none.
pub fn database() -> Option<u32> {
    // SAFETY: the variable is an `Oid`.
    Some(unsafe { address(c"MyDatabaseId")?.cast::<u32>().read_volatile() })
}
