//! What the preload libraries of both editions share: [`export!`] takes over a name of the C library, [`raw`] makes
//! the system call behind it, and [`symbol`] finds a function or a variable of the server. Nothing here allocates.

#![expect(unsafe_code, reason = "system calls, and symbols of another program")]

pub mod raw;

use std::ffi::{CStr, c_void};

/// Exports a function under one or more names of the C library:
/// `fn pread, pread64 (fd: c_int, ...) -> ssize_t = body;`.
#[macro_export]
macro_rules! export {
    ($($(#[$doc:meta])* fn $($name:ident),+ ($($argument:ident: $type:ty),*) -> $result:ty = $body:expr;)*) => {
        $($crate::export!(@each $body, ($($argument: $type),*), $result, $($name),+);)*
    };
    (@each $body:expr, $arguments:tt, $result:ty, $($name:ident),+) => {
        $($crate::export!(@one $body, $arguments, $result, $name);)+
    };
    (@one $body:expr, ($($argument:ident: $type:ty),*), $result:ty, $name:ident) => {
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            // SAFETY: the C caller's promises, passed on unchanged.
            #[allow(unused_unsafe, reason = "some bodies need it")]
            unsafe { $body($($argument),*) }
        }
    };
}

/// The server's function or variable of this name, if the program has it.
///
/// # Safety
/// `T` is a function pointer with the symbol's signature, or a pointer to its type.
#[must_use]
pub unsafe fn symbol<T: Copy>(name: &CStr) -> Option<T> {
    const { assert!(size_of::<T>() == size_of::<*mut c_void>()) };
    // SAFETY: the name is terminated.
    let address = unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) };
    // SAFETY: the caller's promise about `T`.
    (!address.is_null()).then(|| unsafe { std::mem::transmute_copy(&address) })
}
