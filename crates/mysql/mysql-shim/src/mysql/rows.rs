//! Adds rows to a table in `information_schema` that is being filled, and to a result set that is being sent.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::ptr::null;
use std::sync::LazyLock;

use super::session::Session;
use crate::peers::Row;
use crate::server::methods::{Method, Value, methods_of};
use crate::server::symbols::{functions, required};
use crate::server::tables::read;
use crate::support::fatal;

/// Given a session, a reference to the table and the query's condition, adds the rows. Returns zero if it succeeds.
pub type Fill = unsafe extern "C" fn(Session, *mut c_void, *mut c_void) -> c_int;

/// The server's description of a table in `information_schema`.
#[repr(C)]
pub struct TableDescription {
    pub name: *const c_char,
    pub columns: *const c_void,
    pub fill: Fill,
    private: [usize; 3],
}

/// A column in an open table.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct Field(usize);

/// The word in which a column has its table.
const TABLE_AT: usize = 5;
/// A reference to a table has more words than these, and the table is among them.
const SEARCHED: usize = 80;

functions! {
    fn set_null(field: Field) -> c_int = c"_Z17set_field_to_nullP5Field";
    fn set_not_null(field: Field, row: isize) = c"_ZN5Field11set_notnullEl";
    fn store_time(field: Field, time: &[i64; 2]) = c"_ZN33Field_temporal_with_date_and_time15store_timestampEPK10my_timeval";
    fn store_row(session: Session, table: usize) -> bool = c"_Z25schema_table_store_recordP3THDP5TABLE";
    fn protocol_of(session: Session) -> usize = c"_ZN3THD12get_protocolEv";
}

struct Known {
    find_fields: usize,
    store_in_field: Method,
    begin_row: Method,
    send_null: Method,
    send_int: Method,
    send_big_int: Method,
    send_text: Method,
    end_row: Method,
    protocols: [usize; 2],
}

static KNOWN: LazyLock<Known> = LazyLock::new(|| {
    /// An iterator over a table's columns has the method that starts it so many places before the one for a name.
    const START_BEFORE_NAME: usize = 3;
    let (text, iterator) = (c"_ZTV13Protocol_text", c"_ZTV20Field_iterator_table");
    let of_protocol = |function| Method::find(text, function);
    let name = Method::find(iterator, c"_ZN20Field_iterator_table4nameEv");
    Known {
        // SAFETY: the place is inside the class's table of methods. Not every build exports the method by name.
        find_fields: unsafe { read(methods_of(iterator), name.place() - START_BEFORE_NAME) },
        store_in_field: Method::find(
            c"_ZTV15Field_varstring",
            c"_ZN15Field_varstring5storeEPKcmPK12CHARSET_INFO",
        ),
        begin_row: of_protocol(c"_ZN13Protocol_text9start_rowEv"),
        send_null: of_protocol(c"_ZN13Protocol_text10store_nullEv"),
        send_int: of_protocol(c"_ZN13Protocol_text10store_longExj"),
        send_big_int: of_protocol(c"_ZN13Protocol_text14store_longlongExbj"),
        send_text: of_protocol(c"_ZN16Protocol_classic12store_stringEPKcmPK12CHARSET_INFO"),
        end_row: of_protocol(c"_ZN16Protocol_classic7end_rowEv"),
        protocols: [text, c"_ZTV15Protocol_binary"].map(methods_of),
    }
});

/// Stops the server unless it has the methods that are used here.
pub fn check() {
    LazyLock::force(&KNOWN);
}

fn utf8() -> *const c_void {
    // SAFETY: only the address is used.
    unsafe { required(c"my_charset_utf8mb4_bin") }
}

impl Field {
    /// Gives a column of any type a value in text form, or NULL.
    pub fn store(self, value: Option<&[u8]>) {
        type Store = unsafe extern "C" fn(Field, *const u8, usize, *const c_void) -> c_int;
        // SAFETY: a field exists only while its table is being filled.
        unsafe {
            let Some(text) = value else {
                set_null(self);
                return;
            };
            set_not_null(self, 0);
            KNOWN.store_in_field.of::<Store>(self.0)(self, text.as_ptr(), text.len(), utf8());
        }
    }

    /// # Safety
    /// The column is a `DATETIME`.
    pub unsafe fn store_time(self, seconds_since_1970: i64) {
        // SAFETY: the caller's promise.
        unsafe { store_time(self, &[seconds_since_1970, 0]) };
    }
}

/// Adds rows to a table, and returns zero if that succeeds. `store` is given each field, its place and its value.
///
/// # Safety
/// The server has passed `reference` to be filled.
pub unsafe fn add(
    session: Session,
    reference: *mut c_void,
    rows: impl Iterator<Item = Row>,
    store: fn(Field, usize, Option<&[u8]>),
) -> c_int {
    type Find = unsafe extern "C" fn(&mut (*const c_void, usize), *mut c_void);
    let mut iterator = (null(), 0);
    // SAFETY: the caller's promise. The array of columns ends with null, and the table is used only if both agree on it.
    unsafe {
        std::mem::transmute::<usize, Find>(KNOWN.find_fields)(&mut iterator, reference);
        let fields = (0..).map(|at| read(iterator.1, at)).take_while(|field| *field != 0);
        let fields: Vec<_> = fields.map(Field).collect();
        let table = read(fields[0].0, TABLE_AT);
        if table == 0 || (0..SEARCHED).all(|at| read(reference.expose_provenance(), at) != table) {
            fatal("this build of MySQL has an unknown layout of tables");
        }
        for row in rows {
            for (place, field) in fields.iter().enumerate() {
                store(*field, place, row.get(place).and_then(Option::as_deref));
            }
            if store_row(session, table) {
                return 1;
            }
        }
    }
    0
}

/// Sends a row, if the session's results go to a client. An error is the session's own, and ends its statement.
///
/// # Safety
/// This thread's statement has sent columns of these types, and has not yet sent the end of their rows.
pub unsafe fn send(session: Session, row: &[Value<'_>]) {
    type Plain = unsafe extern "C" fn(usize) -> bool;
    type Int = unsafe extern "C" fn(usize, i64, c_uint) -> bool;
    type BigInt = unsafe extern "C" fn(usize, i64, bool, c_uint) -> bool;
    type Text = unsafe extern "C" fn(usize, *const u8, usize, *const c_void) -> bool;
    // SAFETY: the caller's promise. The types are those of every supported series.
    unsafe {
        let this = protocol_of(session);
        if !KNOWN.protocols.contains(&read(this, 0)) {
            return;
        }
        KNOWN.begin_row.of::<unsafe extern "C" fn(usize)>(this)(this);
        let has_failed = row.iter().any(|value| match *value {
            Value::Null | Value::Double(..) => KNOWN.send_null.of::<Plain>(this)(this),
            Value::Int(number) => KNOWN.send_int.of::<Int>(this)(this, number, 0),
            Value::BigInt(number) => KNOWN.send_big_int.of::<BigInt>(this)(this, number, true, 0),
            Value::Text(text) => {
                KNOWN.send_text.of::<Text>(this)(this, text.as_ptr(), text.len(), utf8())
            }
        });
        if !has_failed {
            KNOWN.end_row.of::<Plain>(this)(this);
        }
    }
}
