//! A name for the process's own user if that has no account (rule L113). A cluster runs under a bare user id, and
//! `initdb` and libpq fail without a name for it.

use std::ffi::{CStr, c_char, c_int, c_void};

use interpose::export;
use libc::{passwd, uid_t};

const NAME: &CStr = c"postgres";
const HOME: &CStr = c"/nonexistent";

fn is_own(uid: uid_t) -> bool {
    // SAFETY: no memory is involved.
    uid == unsafe { libc::geteuid() }
}

const fn entry(uid: uid_t) -> passwd {
    let [name, home, none] =
        [NAME.as_ptr().cast_mut(), HOME.as_ptr().cast_mut(), c"".as_ptr().cast_mut()];
    passwd {
        pw_name: name,
        pw_passwd: none,
        pw_uid: uid,
        pw_gid: uid,
        pw_gecos: none,
        pw_dir: home,
        pw_shell: none,
    }
}

/// The C library's own function. `F` must be a function pointer with its signature.
unsafe fn next<F: Copy>(name: &CStr) -> Option<F> {
    // SAFETY: a terminated name, and the caller's promise about `F`.
    unsafe {
        let found = libc::dlsym(libc::RTLD_NEXT, name.as_ptr());
        (!found.is_null()).then(|| std::mem::transmute_copy::<*mut c_void, F>(&found))
    }
}

unsafe fn look_up(uid: uid_t) -> *mut passwd {
    static mut ENTRY: passwd = entry(0);
    // SAFETY: the function's signature. Its result may be static memory that the next call overwrites.
    unsafe {
        let real = next::<unsafe extern "C" fn(uid_t) -> *mut passwd>(c"getpwuid");
        let found = real.map_or(std::ptr::null_mut(), |real| real(uid));
        if !found.is_null() || !is_own(uid) {
            return found;
        }
        ENTRY = entry(uid);
        &raw mut ENTRY
    }
}

unsafe fn look_up_into(
    uid: uid_t,
    into: *mut passwd,
    room: *mut c_char,
    size: usize,
    result: *mut *mut passwd,
) -> c_int {
    type Real =
        unsafe extern "C" fn(uid_t, *mut passwd, *mut c_char, usize, *mut *mut passwd) -> c_int;
    // SAFETY: the function's signature, and the C caller's promises about its arguments.
    unsafe {
        let Some(real) = next::<Real>(c"getpwuid_r") else { return libc::ENOSYS };
        let status = real(uid, into, room, size, result);
        if status == libc::ERANGE || !(*result).is_null() || !is_own(uid) {
            return status;
        }
        into.write(entry(uid));
        result.write(into);
    }
    0
}

export! {
    fn getpwuid (uid: uid_t) -> *mut passwd = look_up;
    fn getpwuid_r (uid: uid_t, into: *mut passwd, room: *mut c_char, size: usize, result: *mut *mut passwd) -> c_int = look_up_into;
}
