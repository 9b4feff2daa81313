//! Adds rows to a table in `information_schema` that is being filled, and to a result set that is being sent.

use std::ffi::{CStr, c_int, c_uint, c_void};
use std::ptr::{NonNull, null, null_mut};
use std::sync::LazyLock;

use super::methods::{Method, Value, methods_of};
use super::symbols::{Session, functions, required};
use super::tables::read;

/// The start of a column in an open table.
#[repr(C)]
pub struct Field {
    private: [usize; 2],
    /// The byte with its flag for NULL, if it can be NULL.
    null_flags: *mut u8,
    pub table: *mut c_void,
}

#[repr(C)]
struct FieldIterator {
    methods: *const c_void,
    fields: *mut Option<NonNull<Field>>,
}

functions! {
    fn find_fields(iterator: &mut FieldIterator, table: *mut c_void) = c"_ZN20Field_iterator_table3setEP10TABLE_LIST";
    fn set_null(field: NonNull<Field>) -> c_int = c"_Z17set_field_to_nullP5Field";
    fn store_row(session: Session, table: *mut c_void) -> bool = c"_Z25schema_table_store_recordP3THDP5TABLE";
    fn charset_of_results(protocol: usize) -> *const c_void = c"_ZNK8Protocol21character_set_resultsEv";
}

const TEXT_PROTOCOL: &CStr = c"_ZTV13Protocol_text";
const BINARY_PROTOCOL: &CStr = c"_ZTV15Protocol_binary";

struct Known {
    store_in_field: Method,
    begin_row: Method,
    send_null: Method,
    send_int: Method,
    send_big_int: Method,
    send_double: Method,
    send_text: Method,
    end_row: Method,
    protocols: [usize; 2],
}

static KNOWN: LazyLock<Known> = LazyLock::new(|| {
    let of_protocol = |function| Method::find(TEXT_PROTOCOL, function);
    Known {
        store_in_field: Method::find(
            c"_ZTV15Field_varstring",
            c"_ZN15Field_varstring5storeEPKcmPK15charset_info_st",
        ),
        begin_row: of_protocol(c"_ZN13Protocol_text18prepare_for_resendEv"),
        send_null: of_protocol(c"_ZN13Protocol_text10store_nullEv"),
        send_int: of_protocol(c"_ZN13Protocol_text10store_longEx"),
        send_big_int: of_protocol(c"_ZN13Protocol_text14store_longlongExb"),
        send_double: of_protocol(c"_ZN13Protocol_text12store_doubleEdj"),
        send_text: of_protocol(c"_ZN13Protocol_text9store_strEPKcmPK15charset_info_stS4_"),
        end_row: of_protocol(c"_ZN8Protocol5writeEv"),
        protocols: [TEXT_PROTOCOL, BINARY_PROTOCOL].map(methods_of),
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

/// The columns of a table.
///
/// # Safety
/// The server has passed `table` to be filled.
pub unsafe fn fields(table: *mut c_void) -> Vec<NonNull<Field>> {
    let mut iterator = FieldIterator { methods: null(), fields: null_mut() };
    // SAFETY: the caller's promise. The array ends with null.
    unsafe {
        find_fields(&mut iterator, table);
        (0..).map_while(|index| *iterator.fields.add(index)).collect()
    }
}

/// Adds a row with the values that the columns have now. Returns whether that has failed.
///
/// # Safety
/// `fields` are from [`fields`], and the table is still being filled.
pub unsafe fn add_row(session: Session, fields: &[NonNull<Field>]) -> bool {
    // SAFETY: the caller's promise.
    unsafe { store_row(session, fields[0].as_ref().table) }
}

/// Gives a column of any type a value in text form, or NULL.
///
/// # Safety
/// As for [`add_row`].
pub unsafe fn store(field: NonNull<Field>, value: Option<&[u8]>) {
    type Store = unsafe extern "C" fn(usize, *const u8, usize, *const c_void) -> c_int;
    // SAFETY: the caller's promise.
    unsafe {
        let flags = field.as_ref().null_flags;
        if !flags.is_null() {
            // The server exports only a function that sets the flag, which shows which bit it is.
            let others = flags.replace(0);
            set_null(field);
            *flags = if value.is_some() { others & !*flags } else { others | *flags };
        }
        if let Some(text) = value {
            let field = field.as_ptr().expose_provenance();
            KNOWN.store_in_field.of::<Store>(field)(field, text.as_ptr(), text.len(), utf8());
        }
    }
}

/// What encodes a session's results, as text or for a prepared statement.
#[derive(Clone, Copy)]
pub struct Protocol(usize);

impl Protocol {
    /// `None` if the results go to no client.
    pub fn of(session: Session) -> Option<Protocol> {
        /// Far less than a session has.
        const SEARCHED: usize = 1024;
        let session = session.address();
        // SAFETY: the session is this thread's. It has a protocol of each kind, and a pointer to the one in use precedes them.
        unsafe {
            let text_at = (1..SEARCHED).find(|at| read(session, *at) == KNOWN.protocols[0])?;
            let used = read(session, text_at - 1);
            let is_own = (session..session + SEARCHED * size_of::<usize>()).contains(&used);
            (is_own && KNOWN.protocols.contains(&read(used, 0))).then_some(Protocol(used))
        }
    }

    /// Sends a row. An error is the session's own, and ends its statement.
    ///
    /// # Safety
    /// This thread's statement has sent columns of these types, and has not yet sent the end of their rows.
    pub unsafe fn send(self, row: &[Value<'_>]) {
        type Plain = unsafe extern "C" fn(usize) -> bool;
        type Int = unsafe extern "C" fn(usize, i64) -> bool;
        type BigInt = unsafe extern "C" fn(usize, i64, bool) -> bool;
        type Double = unsafe extern "C" fn(usize, f64, c_uint) -> bool;
        type Text =
            unsafe extern "C" fn(usize, *const u8, usize, *const c_void, *const c_void) -> bool;
        let Protocol(this) = self;
        // SAFETY: the caller's promise. The types are those of every supported series.
        unsafe {
            KNOWN.begin_row.of::<unsafe extern "C" fn(usize)>(this)(this);
            let has_failed = row.iter().any(|value| match *value {
                Value::Null => KNOWN.send_null.of::<Plain>(this)(this),
                Value::Int(number) => KNOWN.send_int.of::<Int>(this)(this, number),
                Value::BigInt(number) => KNOWN.send_big_int.of::<BigInt>(this)(this, number, true),
                Value::Double(number, decimals) => {
                    KNOWN.send_double.of::<Double>(this)(this, number, decimals)
                }
                Value::Text(text) => {
                    let (send, charset) =
                        (KNOWN.send_text.of::<Text>(this), charset_of_results(this));
                    send(this, text.as_ptr(), text.len(), utf8(), charset)
                }
            });
            if !has_failed {
                KNOWN.end_row.of::<Plain>(this)(this);
            }
        }
    }
}
