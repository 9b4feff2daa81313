//! Keeps a replica's server from giving clients a position or a lag that is not that of its rows (rule M20).

use std::ffi::{c_char, c_int};
use std::ptr::null;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use super::read_only::CHANGES_A_DATABASE;
use crate::server::commands;
use crate::server::symbols::{functions, required};
use crate::shim::Shim;

/// A status variable in the plugin interface: its name, its value and its type. One without a name ends a list.
#[repr(C)]
struct Status(*const c_char, usize, c_int);

functions! {
    fn remove_status(list: *const Status) = c"_Z18remove_status_varsP17st_mysql_show_var";
}

/// Recovery has needed the binary log, which stays at the pin from here on. With `log_bin` off, the GTID variables leave
/// it out. `read_only` refuses the statements that show it, and sending it.
pub(super) fn hide_binlog() {
    // SAFETY: no session runs yet, and the server has not yet made its options read-only.
    unsafe {
        required::<*mut bool>(c"opt_bin_log").write(false);
        // Among these is the position of a snapshot.
        remove_status([Status(c"Binlog".as_ptr(), 0, 0), Status(null(), 0, 0)].as_ptr());
    }
}

/// A server that is given nothing reports no lag. So `SHOW SLAVE STATUS` is refused while the lag is unknown.
pub(super) fn guard_status(shim: &Shim) {
    for kind in commands::SHOW_SLAVE_STATUS.iter() {
        // SAFETY: the flags are an array by kind of statement, and no other thread writes them.
        let flags = unsafe { AtomicU32::from_ptr(commands::flags(*kind)) };
        if shim.board.is_lag_unknown.load(Relaxed) {
            flags.fetch_or(CHANGES_A_DATABASE, Relaxed);
        } else {
            flags.fetch_and(!CHANGES_A_DATABASE, Relaxed);
        }
    }
}
