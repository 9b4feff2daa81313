//! What Aurora's clients look for: `@@aurora_version`, `@@aurora_server_id` and
//! `information_schema.replica_host_status`, whose rows come from the daemon.

use std::ffi::{CString, c_int, c_uint, c_void};
use std::ptr::{NonNull, null};

use crate::host_status::{self, COLUMNS, Type};
use crate::server::plugins::{self, Plugin};
use crate::server::rows::{self, Field};
use crate::server::symbols::{Session, Text, functions, is_series_10, required};

/// The server's description of a column in `information_schema`. One without a name ends the list.
#[repr(C)]
struct Column {
    handler: *const c_void,
    length: c_uint,
    is_unsigned: c_uint,
    choices: *const c_void,
    name: Text,
    is_nullable: c_int,
    name_in_show: Text,
    opens_tables: c_int,
}

/// What follows the name in its description of such a table.
#[repr(C)]
struct Table {
    columns: *const Column,
    reset: *const c_void,
    fill: unsafe extern "C" fn(Session, *mut c_void, *mut c_void) -> c_int,
}

functions! {
    fn store_text(field: NonNull<Field>, text: *const u8, length: usize, charset: *const c_void) -> c_int =
        c"_ZN15Field_varstring5storeEPKcmPK15charset_info_st";
    fn store_number(field: NonNull<Field>, number: f64) -> c_int = c"_ZN12Field_double5storeEd";
    fn store_time(field: NonNull<Field>, time: &[i64; 2], decimals: c_uint) -> c_int = if is_series_10() {
        c"_ZN5Field19store_timestamp_decERK7timevalj"
    } else {
        c"_ZN5Field19store_timestamp_decERK10my_timevalj"
    };
}

/// Only before the server's `main`.
pub fn declare(instance: &str) {
    let lasting =
        |text: &str| &*Box::leak(CString::new(text).unwrap_or_default().into_boxed_c_str());
    let constants =
        [(c"version", lasting(env!("CARGO_PKG_VERSION"))), (c"server_id", lasting(instance))];
    let mut table = Plugin::new(plugins::INFORMATION_SCHEMA, c"REPLICA_HOST_STATUS", &[]);
    table.start = Some(describe);
    plugins::add(&[Plugin::new(plugins::DAEMON, c"aurora", &constants), table]);
}

unsafe extern "C" fn describe(table: *mut c_void) -> c_int {
    let column = |(name, kind): (Text, Type)| {
        let (handler, length) = match kind {
            Type::Text => (c"type_handler_varchar", 100),
            Type::Number => (c"type_handler_double", 22),
            Type::Time => (c"type_handler_datetime", 0),
        };
        // SAFETY: only the address is used.
        let handler = unsafe { required(handler) };
        let (choices, name_in_show) = (null(), Text::NULL);
        Column {
            handler,
            length,
            is_unsigned: 0,
            choices,
            name,
            is_nullable: 0,
            name_in_show,
            opens_tables: 0,
        }
    };
    let named = COLUMNS.into_iter().map(|(name, kind)| (Text::of(name), kind));
    let columns =
        named.chain([(Text::NULL, Type::Text)]).map(column).collect::<Vec<_>>().leak().as_ptr();
    let name_bytes = if is_series_10() { size_of::<usize>() } else { size_of::<Text>() };
    // SAFETY: the server passes its description of the table.
    unsafe {
        table.byte_add(name_bytes).cast::<Table>().write(Table { columns, reset: null(), fill })
    };
    0
}

unsafe extern "C" fn fill(session: Session, table: *mut c_void, _condition: *mut c_void) -> c_int {
    let answer = host_status::read();
    // SAFETY: the server has opened the table with the columns that `describe` gave.
    unsafe {
        let fields = rows::fields(table);
        let charset = required(c"my_charset_utf8mb4_bin");
        for row in answer.lines() {
            for ((value, (_, kind)), field) in row.split('\t').zip(COLUMNS).zip(&fields) {
                match kind {
                    Type::Text => store_text(*field, value.as_ptr(), value.len(), charset),
                    Type::Number => store_number(*field, value.parse().unwrap_or_default()),
                    Type::Time => store_time(*field, &[value.parse().unwrap_or_default(), 0], 0),
                };
            }
            if rows::add_row(session, &fields) {
                return 1;
            }
        }
    }
    0
}
