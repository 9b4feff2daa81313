//! The server's lists of built-in plugins. One that is added there needs no file, and cannot be uninstalled.

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::ptr::{null, null_mut};

use super::symbols::required;
use crate::support::fatal;

pub const DAEMON: c_int = 3;
pub const INFORMATION_SCHEMA: c_int = 4;
/// The closest of the three licences that a plugin can name.
const PERMISSIVE: c_int = 2;
const FOR_AURORA: &CStr = c"For clients of Amazon Aurora";
const STABLE: c_uint = 5;
/// A string that neither `SET` nor an option can change.
const CONSTANT_STRING: c_int = 0x5 | 0x200 | 0x800;

/// A declaration in the plugin interface.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Plugin {
    kind: c_int,
    /// Null at the end of an array.
    descriptor: *const c_int,
    name: *const c_char,
    author: *const c_char,
    description: *const c_char,
    licence: c_int,
    pub start: Option<unsafe extern "C" fn(*mut c_void) -> c_int>,
    stop: *const c_void,
    version: c_uint,
    counters: *const c_void,
    variables: *const *mut PluginVariable,
    version_text: *const c_char,
    maturity: c_uint,
}

/// A plugin's global variable.
#[repr(C)]
pub struct PluginVariable {
    flags: c_int,
    name: *const c_char,
    description: *const c_char,
    callbacks: [*const c_void; 2],
    value: *mut c_void,
    default: *const c_char,
}

/// The list of a plugin's variables, each a name and a constant value. Both servers have this layout.
pub fn constants(constants: &[(&'static CStr, &'static CStr)]) -> *const *mut PluginVariable {
    let variable = |(name, value): &(&CStr, &CStr)| PluginVariable {
        flags: CONSTANT_STRING,
        name: name.as_ptr(),
        description: FOR_AURORA.as_ptr(),
        callbacks: [null(); 2],
        value: Box::into_raw(Box::new(value.as_ptr())).cast(),
        default: value.as_ptr(),
    };
    let variables = constants.iter().map(variable).map(Box::new).map(Box::into_raw);
    variables.chain([null_mut()]).collect::<Vec<_>>().leak().as_ptr()
}

impl Plugin {
    /// A plugin with constant variables, each a name and a value.
    pub fn new(
        kind: c_int,
        name: &'static CStr,
        constants: &[(&'static CStr, &'static CStr)],
    ) -> Plugin {
        Plugin {
            kind,
            descriptor: &0x100,
            name: name.as_ptr(),
            author: c"Sixfold".as_ptr(),
            description: FOR_AURORA.as_ptr(),
            licence: PERMISSIVE,
            start: None,
            stop: null(),
            version: 0x100,
            counters: null(),
            variables: self::constants(constants),
            version_text: c"1.0".as_ptr(),
            maturity: STABLE,
        }
    }
}

/// # Safety
/// `first` is an array in which `is_end` holds for an element.
unsafe fn until<T: Copy>(first: *const T, is_end: fn(&T) -> bool) -> impl Iterator<Item = T> {
    // SAFETY: the caller's promise.
    (0..).map(move |index| unsafe { *first.add(index) }).take_while(move |item| !is_end(item))
}

/// Only before the server's `main`.
pub fn add(plugins: &[Plugin]) {
    // SAFETY: this is MariaDB's layout.
    unsafe { append_built_in(plugins, |plugin| plugin.descriptor.is_null()) };
}

/// The same for either server.
///
/// # Safety
/// `T` is the server's declaration of a plugin, and `is_end` holds for all zeros.
pub unsafe fn append_built_in<T: Copy>(plugins: &[T], is_end: fn(&T) -> bool) {
    // SAFETY: an array of arrays of plugins, which nothing has read yet. All zeros end an array.
    unsafe {
        let list: *mut *const T = required(c"mysql_mandatory_plugins");
        let last = list.add(until(list, |array| array.is_null()).count() - 1);
        let all = until(*last, is_end).chain(plugins.iter().copied());
        *last = all.chain([std::mem::zeroed()]).collect::<Vec<_>>().leak().as_ptr();
    }
}

/// All built-in plugins.
///
/// # Safety
/// As for [`append_built_in`].
pub unsafe fn built_in<T: Copy>(is_end: fn(&T) -> bool) -> impl Iterator<Item = T> {
    // SAFETY: the arrays end as the plugin interface says.
    [c"mysql_mandatory_plugins", c"mysql_optional_plugins"]
        .into_iter()
        .flat_map(|list| unsafe { until::<*const T>(required(list), |array| array.is_null()) })
        .flat_map(move |array| unsafe { until(array, is_end) })
}

/// Makes a plugin's boolean variable read as ON, without changing what the plugin itself uses.
///
/// # Safety
/// The lists are those of plugins' variables, and no session runs yet.
pub unsafe fn show_on(lists: impl Iterator<Item = *const *mut PluginVariable>, variable: &CStr) {
    // SAFETY: the caller's promise.
    unsafe {
        let found = lists
            .flat_map(|list| until(list, |variable| variable.is_null()))
            .find(|declared| CStr::from_ptr((**declared).name) == variable);
        let found = found.unwrap_or_else(|| fatal(&format!("this server has no {variable:?}")));
        (*found).value = Box::into_raw(Box::new(1u8)).cast();
    }
}

/// The same in MariaDB.
pub fn show_as_on(plugin: &CStr, variable: &CStr) {
    // SAFETY: this is MariaDB's layout, and no session runs yet.
    unsafe {
        let all = built_in::<Plugin>(|plugin| plugin.descriptor.is_null());
        let named = all.filter(|declared| CStr::from_ptr(declared.name) == plugin);
        show_on(named.map(|declared| declared.variables), variable);
    }
}
