//! The server's numbers for the kinds of statement. They differ between releases, and follow from where the `Com_`
//! status counters are.

use std::ffi::{CStr, c_char, c_int, c_uint};
use std::sync::LazyLock;

use super::symbols::required;
use crate::support::fatal;

#[repr(C)]
struct Counter {
    name: *const c_char,
    offset: usize,
    kind: c_int,
}

/// A set of kinds, which is looked up at its first use.
type Kinds = LazyLock<Vec<usize>>;

pub static INSERTING: Kinds =
    LazyLock::new(|| numbers("insert insert_select replace replace_select load create_table"));
/// Those that only ever commit outside a transaction.
pub static DML: Kinds = LazyLock::new(|| {
    numbers(
        "insert insert_select replace replace_select load update update_multi delete delete_multi",
    )
});
pub static DROP_DATABASE: Kinds = LazyLock::new(|| numbers("drop_db"));
pub static BEGIN: Kinds = LazyLock::new(|| numbers("begin"));
pub static ROLLBACK_TO_SAVEPOINT: Kinds = LazyLock::new(|| numbers("rollback_to_savepoint"));
pub static SHOW_SLAVE_STATUS: Kinds = LazyLock::new(|| numbers("show_slave_status"));

/// The numbers of these kinds, which are separated by spaces and named as in `SHOW STATUS`, without `Com_`.
pub fn numbers(names: &str) -> Vec<usize> {
    let first = offset("select");
    names.split(' ').map(|name| (offset(name) - first) / size_of::<usize>()).collect()
}

/// The server's flags for a kind of statement.
pub fn flags(kind: usize) -> *mut c_uint {
    // SAFETY: only the address is used.
    static FIRST: LazyLock<usize> = LazyLock::new(|| unsafe { required(c"sql_command_flags") });
    std::ptr::with_exposed_provenance_mut::<c_uint>(*FIRST).wrapping_add(kind)
}

/// True of DDL, and of statements about accounts or maintenance.
pub fn commits_implicitly(kind: usize) -> bool {
    const BEFORE_OR_AFTER: c_uint = 1 << 6 | 1 << 7;
    // SAFETY: the array has an entry for every kind, and for "none".
    unsafe { *flags(kind) & BEFORE_OR_AFTER != 0 }
}

fn offset(name: &str) -> usize {
    // SAFETY: an array that ends with an entry without a name.
    unsafe {
        let mut counter: *const Counter = required(c"com_status_vars");
        while !(*counter).name.is_null() {
            if CStr::from_ptr((*counter).name).to_bytes() == name.as_bytes() {
                return (*counter).offset;
            }
            counter = counter.add(1);
        }
    }
    fatal(&format!("the server has no counter Com_{name}"))
}
