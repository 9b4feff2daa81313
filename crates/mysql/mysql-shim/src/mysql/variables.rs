//! Makes system variables read-only. The daemon tries to set each before it declares the server ready (`mysql` M4).

use std::ffi::c_int;

use crate::server::symbols::functions;
use crate::support::fatal;

const SCOPE: c_int = 0x3ff;
const GLOBAL: c_int = 1;
const SESSION: c_int = 2;
const READ_ONLY: c_int = 0x400;
/// A variable has more words than these, and its flags are among them.
const SEARCHED: usize = 40;
/// Variables whose flags are the same in every release.
const KNOWN: [(&str, c_int); 5] = [
    ("datadir", GLOBAL | READ_ONLY),
    ("innodb_page_size", GLOBAL | READ_ONLY),
    ("max_connections", GLOBAL),
    ("innodb_io_capacity", GLOBAL),
    ("sql_mode", SESSION),
];

/// The start of C++'s string, which is all that a search reads.
#[repr(C)]
struct Name(*const u8, usize, [usize; 2]);

functions! {
    fn find_own(name: &Name) -> *mut c_int =
        c"_Z27find_static_system_variableRKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE";
    fn find_in_plugins(name: &Name) -> *mut c_int =
        c"_Z28find_dynamic_system_variableRKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE";
}

fn look_for(name: &str) -> Option<*mut c_int> {
    let terminated = [name.as_bytes(), &[0]].concat();
    let text = Name(terminated.as_ptr(), name.len(), [name.len(), 0]);
    // SAFETY: the name is only read, and no plugin can be being installed before the first session.
    let found = unsafe { [find_own(&text), find_in_plugins(&text)] };
    found.into_iter().find(|variable| !variable.is_null())
}

fn find(name: &str) -> *mut c_int {
    look_for(name).unwrap_or_else(|| fatal(&format!("the server has no variable {name}")))
}

/// The names are separated by commas. Releases differ in where a variable has its flags, so known ones show the place.
pub fn lock(names: &str) {
    let known = KNOWN.map(|(name, flags)| (find(name), flags));
    // SAFETY: a variable is larger than what is searched. Nothing is written unless exactly one place fits.
    unsafe {
        let fits = |at: &usize| {
            known.iter().all(|(variable, flags)| *variable.add(*at) & (SCOPE | READ_ONLY) == *flags)
        };
        let [at] = (0..SEARCHED).filter(fits).collect::<Vec<_>>()[..] else {
            fatal("this build of MySQL has an unknown layout of system variables");
        };
        for name in names.split(',') {
            // The older name of a variable has flags of its own.
            let spellings = [Some(find(name)), look_for(&name.replace("replica", "slave"))];
            spellings.into_iter().flatten().for_each(|variable| *variable.add(at) |= READ_ONLY);
        }
    }
}
