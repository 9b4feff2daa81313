//! System variables: making them read-only, and finding their values.

use std::ffi::{c_char, c_int};
use std::ptr::NonNull;
use std::sync::LazyLock;

use super::symbols::{Session, Text, functions, required};
use crate::support::fatal;

/// Where a variable has its flags, and the offset of its value among those of a session.
const FLAGS_AT: usize = 0xb0;
const OFFSET_AT: usize = 0xc0;
/// The flag that makes `SET` refuse it.
const READ_ONLY: c_int = 0x400;
const SESSION: c_int = 1;
const GLOBAL: c_int = 2;

functions! {
    fn find(name: *const c_char, length: usize) -> Option<Variable> = c"_Z19intern_find_sys_varPKcm";
    fn value(variable: Variable, session: Option<Session>, scope: c_int, base: &Text) -> *mut u8 =
        c"_ZNK7sys_var9value_ptrEP3THD13enum_var_typePK25st_mysql_const_lex_string";
    fn number(variable: Variable, is_null: &mut bool, session: Session, scope: c_int, base: &Text) -> i64 =
        c"_ZN7sys_var7val_intEPbP3THD13enum_var_typePK25st_mysql_const_lex_string";
}

#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct Variable(NonNull<u8>);

// SAFETY: built-in variables live as long as the process, and all threads use them.
unsafe impl Send for Variable {}
// SAFETY: as above.
unsafe impl Sync for Variable {}

/// The variables that the hooks use.
pub struct Known {
    pub sql_mode: Variable,
    pub enforce_storage_engine: Variable,
    pub binlog_row_image: Variable,
    pub time_zone: Variable,
    pub old_mode: Variable,
    sql_log_bin: Variable,
    innodb_strict_mode: Variable,
    in_transaction: Variable,
}

pub static KNOWN: LazyLock<Known> = LazyLock::new(|| Known {
    sql_mode: Variable::named("sql_mode"),
    enforce_storage_engine: Variable::named("enforce_storage_engine"),
    binlog_row_image: Variable::named("binlog_row_image"),
    time_zone: Variable::named("time_zone"),
    old_mode: Variable::named("old_mode"),
    sql_log_bin: Variable::named("sql_log_bin"),
    innodb_strict_mode: Variable::named("innodb_strict_mode"),
    in_transaction: Variable::named("in_transaction"),
});

impl Variable {
    /// Only before the first session, when no plugin can be being installed.
    fn named(name: &str) -> Variable {
        // SAFETY: the name has this length.
        let found = unsafe { find(name.as_ptr().cast(), name.len()) };
        found.unwrap_or_else(|| fatal(&format!("the server has no variable {name}")))
    }

    fn field<T>(self, at: usize) -> *mut T {
        self.0.as_ptr().wrapping_add(at).cast()
    }

    fn offset(self) -> isize {
        // SAFETY: a variable is larger than this.
        unsafe { *self.field(OFFSET_AT) }
    }

    /// Where new sessions take their value from.
    pub fn global<T>(self) -> *mut T {
        // SAFETY: only the address is used.
        unsafe { required::<*mut u8>(c"global_system_variables") }
            .wrapping_offset(self.offset())
            .cast()
    }

    /// A session's value as the server stores it. The server itself would show most as text.
    pub fn stored<T>(self, session: Session) -> *mut T {
        let plain = KNOWN.sql_log_bin;
        plain.shown(session).wrapping_offset(self.offset() - plain.offset()).cast()
    }

    /// For a global enumeration: the address of its value's name.
    fn choice(self) -> usize {
        // SAFETY: it reads one word, and the names are constant.
        unsafe { value(self, None, GLOBAL, &Text::NULL) }.addr()
    }

    fn shown(self, session: Session) -> *mut u8 {
        // SAFETY: a session's own values need no lock.
        unsafe { value(self, Some(session), SESSION, &Text::NULL) }
    }
}

/// Session variables that change the result of DDL and that the binary log leaves out, with the bytes that they use.
const UNLOGGED: [(&str, usize); 6] = [
    ("old", 1),
    ("old_mode", 8),
    ("old_passwords", 1),
    ("default_regex_flags", 1),
    ("default_week_format", 1),
    ("div_precision_increment", 1),
];

/// The values with which this server started.
struct AtStart {
    /// Whether a parameter has set one, which a replica may lack.
    is_custom: bool,
    session: [(Variable, Vec<u8>); UNLOGGED.len()],
    /// `innodb_default_row_format`, and the address of its value's name.
    row_format: (Variable, usize),
}

static AT_START: LazyLock<AtStart> = LazyLock::new(|| {
    let session = UNLOGGED.map(|(name, bytes)| {
        let variable = Variable::named(name);
        // SAFETY: the value has at least so many bytes.
        (variable, unsafe { std::slice::from_raw_parts(variable.global(), bytes) }.to_vec())
    });
    let row_format = Variable::named("innodb_default_row_format");
    AtStart {
        is_custom: std::env::var_os(mysql_seam::CHANGES_DDL).is_some(),
        session,
        row_format: (row_format, row_format.choice()),
    }
});

/// Whether a replica would run the session's DDL under other settings.
pub fn has_unlogged_settings(session: Session) -> bool {
    let differs = |(variable, first): &(Variable, Vec<u8>)| {
        // SAFETY: as in `AT_START`.
        unsafe { std::slice::from_raw_parts::<u8>(variable.stored(session), first.len()) != first }
    };
    let (row_format, first) = AT_START.row_format;
    AT_START.is_custom || AT_START.session.iter().any(differs) || row_format.choice() != first
}

pub fn is_logged(session: Session) -> bool {
    // SAFETY: the value is one byte.
    unsafe { *KNOWN.sql_log_bin.shown(session) != 0 }
}

pub fn is_in_transaction(session: Session) -> bool {
    // SAFETY: the value has 64 bits.
    unsafe { *KNOWN.in_transaction.shown(session).cast::<u64>() != 0 }
}

/// Sets `innodb_strict_mode`, and returns what it was.
pub fn replace_strict_mode(session: Session, is_on: bool) -> bool {
    let variable = KNOWN.innodb_strict_mode;
    // SAFETY: the value is one byte. Reading it first creates the session's copy under the server's lock.
    unsafe {
        let was_on = number(variable, &mut false, session, SESSION, &Text::NULL) != 0;
        *variable.shown(session) = is_on.into();
        was_on
    }
}

/// Checks the layout, then makes these variables read-only. The daemon tries to set each before it declares the server ready.
pub fn install(locked: &str) {
    let flags = |name: &str| Variable::named(name).field::<c_int>(FLAGS_AT);
    // SAFETY: a variable is larger than the offsets. Nothing is written unless known variables confirm the layout.
    unsafe {
        let is_read_only = |name: &str| *flags(name) & READ_ONLY != 0;
        let plain = Variable::named("max_error_count");
        if !["datadir", "port", "innodb_page_size"].into_iter().all(is_read_only)
            || ["autocommit", "sql_mode", "innodb_io_capacity"].into_iter().any(is_read_only)
            || value(plain, None, GLOBAL, &Text::NULL) != plain.global()
        {
            fatal("this build of MariaDB has an unknown layout of system variables");
        }
        locked.split(',').for_each(|name| *flags(name) |= READ_ONLY);
    }
    LazyLock::force(&KNOWN);
    LazyLock::force(&AT_START);
    raise_memory_minimum();
}

/// MariaDB 11.8 crashes if a new session exceeds `max_session_mem_used` while it is being created.
fn raise_memory_minimum() {
    const STOCK_MINIMUM: u64 = 8 << 10;
    let variable = Variable::named("max_session_mem_used");
    for word in (0..FLAGS_AT).step_by(size_of::<u64>()).map(|at| variable.field::<u64>(at)) {
        // SAFETY: the limits precede the flags, and nothing else there has this value.
        unsafe {
            if *word == STOCK_MINIMUM {
                *word = 256 << 10;
            }
        }
    }
}
