//! Aurora's table `information_schema.replica_host_status`.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::ptr::null;

use super::rows::{self, Field, TableDescription};
use super::session::Session;
use crate::host_status::{self, COLUMNS, Type};
use crate::peers::parse;

/// The server's description of a column in `information_schema`. One without a name ends the list.
#[repr(C)]
struct Column {
    name: *const c_char,
    length: c_uint,
    kind: c_int,
    value_and_flags: [c_uint; 2],
    name_in_show: *const c_char,
    unused: c_uint,
}

/// Starts the table's plugin.
pub unsafe extern "C" fn describe(table: *mut c_void) -> c_int {
    let column = |(name, kind): (*const c_char, Type)| {
        // The protocol's numbers for the types.
        let (kind, length) = match kind {
            Type::Text => (254, 100),
            Type::Number => (5, 22),
            Type::Time => (12, 0),
        };
        Column { name, length, kind, value_and_flags: [0; 2], name_in_show: null(), unused: 0 }
    };
    let named = COLUMNS.into_iter().map(|(name, kind)| (name.as_ptr(), kind));
    let columns = named.chain([(null(), Type::Text)]).map(column).collect::<Vec<_>>().leak();
    rows::check();
    // SAFETY: the server passes its description of the table.
    unsafe {
        let table = table.cast::<TableDescription>();
        (&raw mut (*table).columns).write(columns.as_ptr().cast());
        (&raw mut (*table).fill).write(fill);
    }
    0
}

fn store(field: Field, place: usize, value: Option<&[u8]>) {
    match COLUMNS[place].1 {
        // SAFETY: `describe` has given the column that type.
        Type::Time => unsafe { field.store_time(parse(value).unwrap_or_default()) },
        Type::Text | Type::Number => field.store(value),
    }
}

unsafe extern "C" fn fill(session: Session, table: *mut c_void, _condition: *mut c_void) -> c_int {
    let answer = host_status::read();
    let row = |line: &str| line.split('\t').map(|value| Some(value.into())).collect();
    // SAFETY: the server has opened the table with the columns that `describe` gave.
    unsafe { rows::add(session, table, answer.lines().map(row), store) }
}
