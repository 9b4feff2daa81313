//! Which major version of PostgreSQL this program is, and the parts of its C interface that differ (rule L40).
//!
//! Each version is one module that lists what it changed. The values come from the server's headers.

use std::ffi::{CStr, c_int};
use std::sync::OnceLock;

mod v15;
mod v16;
mod v17;
mod v18;

/// Values of `BackendType`.
pub struct BackendTypes {
    pub vacuum_launcher: c_int,
    pub vacuum: c_int,
    pub client: c_int,
    pub wal_sender: c_int,
    /// This and all higher values are auxiliary processes. `None`: `MyAuxProcType` tells instead.
    pub first_auxiliary: Option<c_int>,
}

/// `GUC_NO_RESET_ALL`, `GUC_CUSTOM_PLACEHOLDER`, `GUC_SUPERUSER_ONLY` and `GUC_UNIT_S`.
pub struct SettingFlags {
    pub no_reset_all: c_int,
    pub placeholder: c_int,
    pub superuser_only: c_int,
    pub in_seconds: c_int,
}

/// How a new backend learns whether the postmaster takes connections.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// From a `CAC_state` at this offset in `Port`.
    InPort(usize),
    /// It is refused if `MyPMChildSlot` is zero.
    BySlot,
    /// The same, but a refused backend inherits the slot of the child before it.
    ByInheritedSlot,
}

/// What differs between versions.
pub struct Abi {
    pub major: u32,
    /// A symbol that older versions lack.
    marker: &'static CStr,
    /// Symbols that had another name in PostgreSQL 15: the old name and the new.
    pub renamed: &'static [(&'static CStr, &'static CStr)],
    /// Symbols that the library needs, and that not every version has.
    pub required: &'static [&'static CStr],
    /// Size of `Pg_magic_struct`.
    pub magic_size: c_int,
    /// `bgw_library_name` has `MAXPGPATH` bytes.
    pub long_library_name: bool,
    /// Offset of `user_name` in `Port`.
    pub port_user_at: usize,
    pub admission: Admission,
    /// `MyProcPort` is set only after the socket has been made non-blocking.
    pub sets_port_late: bool,
    pub backend_types: BackendTypes,
    /// Offset of `dead_tuples` in `PgStatShared_Relation`.
    pub dead_tuples_at: usize,
    /// Offset of `utilityStmt` in `PlannedStmt`.
    pub utility_at: usize,
    /// The system cache `PROCOID`.
    pub function_cache: c_int,
    /// `STATE_RUNNING`.
    pub running_state: c_int,
    pub setting_flags: SettingFlags,
}

/// This program's interface. A program that is not a server counts as PostgreSQL 15.
pub fn abi() -> &'static Abi {
    static FOUND: OnceLock<&Abi> = OnceLock::new();
    // SAFETY: a terminated name; the program's own symbols are searched.
    let is_this =
        |abi: &&Abi| !unsafe { libc::dlsym(libc::RTLD_DEFAULT, abi.marker.as_ptr()) }.is_null();
    FOUND.get_or_init(|| {
        [&v18::ABI, &v17::ABI, &v16::ABI].into_iter().find(is_this).unwrap_or(&v15::ABI)
    })
}

/// The server's major version.
pub fn major() -> u32 {
    abi().major
}
