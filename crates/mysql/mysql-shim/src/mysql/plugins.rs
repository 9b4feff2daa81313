//! The plugins that join the server's list of built-in ones, so that they need no file and cannot be uninstalled. Two have
//! the variables and the table that Aurora's clients look for, and `sixfold` is told of every command and statement.

use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_ulong, c_void};
use std::ptr::{null, null_mut};
use std::sync::atomic::AtomicPtr;
use std::sync::atomic::Ordering::SeqCst;

use super::session::Session;
use super::{aurora, events};
use crate::server::plugins::{
    DAEMON, INFORMATION_SCHEMA, PluginVariable, append_built_in, built_in, constants, show_on,
};

const AUDIT: c_int = 5;
const AUDIT_INTERFACE: c_int = 0x0401;
/// The closest of the three licences that a plugin can name.
const PERMISSIVE: c_int = 2;
/// The classes of audit events.
const CLASSES: usize = 13;

/// How the server knows the plugin `sixfold`.
pub static HANDLE: AtomicPtr<c_void> = AtomicPtr::new(null_mut());

/// A declaration in the plugin interface.
#[derive(Clone, Copy)]
#[repr(C)]
struct Plugin {
    kind: c_int,
    descriptor: *const c_void,
    name: *const c_char,
    author: *const c_char,
    description: *const c_char,
    licence: c_int,
    start: Option<unsafe extern "C" fn(*mut c_void) -> c_int>,
    stop: [*const c_void; 2],
    version: c_uint,
    counters: *const c_void,
    variables: *const *mut PluginVariable,
    unused: [usize; 2],
}

#[repr(C)]
struct Auditor {
    interface: c_int,
    release: *const c_void,
    notify: unsafe extern "C" fn(Session, c_int, *const c_void) -> c_int,
    events: [c_ulong; CLASSES],
}

extern "C" fn start(handle: *mut c_void) -> c_int {
    HANDLE.store(handle, SeqCst);
    0
}

fn plugin<T>(
    kind: c_int,
    descriptor: T,
    name: &'static CStr,
    description: &'static CStr,
) -> Plugin {
    Plugin {
        kind,
        descriptor: Box::into_raw(Box::new(descriptor)).cast(),
        name: name.as_ptr(),
        author: c"Sixfold".as_ptr(),
        description: description.as_ptr(),
        licence: PERMISSIVE,
        start: None,
        stop: [null(); 2],
        version: 0x100,
        counters: null(),
        variables: null(),
        unused: [0; 2],
    }
}

/// Only before the server's `main`.
pub fn declare(instance: &str) {
    let lasting =
        |text: &str| &*Box::leak(CString::new(text).unwrap_or_default().into_boxed_c_str());
    let variables = constants(&[
        (c"version", lasting(env!("CARGO_PKG_VERSION"))),
        (c"server_id", lasting(instance)),
    ]);
    let description = c"For clients of Amazon Aurora";
    let aurora = plugin(DAEMON, 0 as c_int, c"aurora", description);
    let table = plugin(INFORMATION_SCHEMA, 0 as c_int, c"REPLICA_HOST_STATUS", description);
    let mut events = [0; CLASSES];
    events[events::COMMANDS] = events::OF_COMMANDS as c_ulong;
    events[events::STATEMENTS] = events::OF_STATEMENTS as c_ulong;
    let auditor =
        Auditor { interface: AUDIT_INTERFACE, release: null(), notify: events::notify, events };
    let guard = plugin(AUDIT, auditor, c"sixfold", c"Refuses what the volume cannot store");
    let added = [
        Plugin { variables, ..aurora },
        Plugin { start: Some(aurora::describe), ..table },
        Plugin { start: Some(start), ..guard },
    ];
    // SAFETY: this is the server's layout of a declaration, in which all zeros end an array.
    unsafe { append_built_in(&added, |plugin| plugin.descriptor.is_null()) };
}

/// Aurora's drivers tell a replica by `innodb_read_only`.
pub fn show_read_only() {
    // SAFETY: this is the server's layout of a declaration, and no session runs yet.
    unsafe {
        let all = built_in::<Plugin>(|plugin| plugin.descriptor.is_null());
        let innodb = all.filter(|plugin| CStr::from_ptr(plugin.name) == c"InnoDB");
        show_on(innodb.map(|plugin| plugin.variables), c"innodb_read_only");
    }
}
