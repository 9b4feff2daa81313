//! Functions and variables of the server, by name. Other programs that load the library have none.

use std::ffi::{CStr, c_int, c_void};

/// Kinds of server process that the library treats specially.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backend {
    VacuumLauncher,
    Vacuum,
    Client,
    WalSender,
}

/// The address of a function or variable.
pub fn address(name: &CStr) -> Option<*mut c_void> {
    // SAFETY: a terminated name; the program's own symbols are looked through.
    let address = unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) };
    (!address.is_null()).then_some(address)
}

/// The symbol of this name. `F` must be a function pointer with its signature, or a pointer to its type.
pub unsafe fn function<F: Copy>(name: &CStr) -> Option<F> {
    const { assert!(size_of::<F>() == size_of::<*mut c_void>()) };
    // SAFETY: the caller's promise about `F`.
    address(name).map(|address| unsafe { std::mem::transmute_copy(&address) })
}

/// This process's kind (`MyBackendType`), if it is one of these.
pub fn backend() -> Option<Backend> {
    // SAFETY: the variable is an enum of C.
    match unsafe { address(c"MyBackendType")?.cast::<c_int>().read_volatile() } {
        1 => Some(Backend::VacuumLauncher),
        2 => Some(Backend::Vacuum),
        3 => Some(Backend::Client),
        9 => Some(Backend::WalSender),
        _ => None,
    }
}

/// The database that this process is connected to; zero for none.
pub fn database() -> Option<u32> {
    // SAFETY: the variable is an `Oid`.
    Some(unsafe { address(c"MyDatabaseId")?.cast::<u32>().read_volatile() })
}
