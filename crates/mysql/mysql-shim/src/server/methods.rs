//! Calls of the virtual methods of either server's objects.

use std::ffi::{CStr, c_uint};

use super::symbols::required;
use super::tables::{read, try_write};
use crate::support::fatal;

/// In a class's table of virtual methods, the words before the first method.
const HEAD_WORDS: usize = 2;

/// The address that the objects of a class begin with.
pub fn methods_of(class: &CStr) -> usize {
    // SAFETY: only the address is used.
    unsafe { required::<usize>(class) + HEAD_WORDS * size_of::<usize>() }
}

/// The place of a virtual method, which is the same in all related classes.
#[derive(Clone, Copy)]
pub struct Method(usize);

impl Method {
    pub fn find(class: &CStr, function: &CStr) -> Method {
        const METHODS_MAX: usize = 256;
        // SAFETY: only the function's address is used, and more of the server's constants follow the table.
        let place = unsafe {
            let (methods, function) = (methods_of(class), required::<usize>(function));
            (0..METHODS_MAX).find(|place| read(methods, *place) == function)
        };
        Method(place.unwrap_or_else(|| {
            fatal(&format!("this build of the server does not use {function:?}"))
        }))
    }

    pub fn place(self) -> usize {
        self.0
    }

    /// # Safety
    /// The object is of a related class, and `T` is the method's type.
    pub unsafe fn of<T: Copy>(self, object: usize) -> T {
        // SAFETY: the caller's promise.
        unsafe { std::mem::transmute_copy(&read(read(object, 0), self.0)) }
    }
}

/// Has a class call `ours` in place of one of its methods, which it returns.
///
/// # Safety
/// `T` is the method's type, and no thread is calling it.
pub unsafe fn replace_method<T: Copy>(class: &CStr, function: &CStr, ours: T) -> T {
    let address = methods_of(class) + Method::find(class, function).0 * size_of::<usize>();
    // SAFETY: the caller's promises. A table that cannot be written lies among constants, which are protected again.
    unsafe {
        let (ours, page_bytes) =
            (std::mem::transmute_copy(&ours), libc::sysconf(libc::_SC_PAGESIZE) as usize);
        let page = std::ptr::with_exposed_provenance_mut(address - address % page_bytes);
        let protect = |how| (libc::mprotect(page, page_bytes, how) == 0).then_some(());
        let is_written = try_write(address, ours).or_else(|| {
            protect(libc::PROT_READ | libc::PROT_WRITE)?;
            try_write(address, ours).and(protect(libc::PROT_READ))
        });
        is_written.unwrap_or_else(|| fatal(&format!("cannot replace {function:?}")));
        required(function)
    }
}

/// A value in a result set. A prepared statement's client reads it by the type of its column.
pub enum Value<'a> {
    Null,
    Int(i64),
    BigInt(i64),
    /// With its decimals.
    Double(f64, c_uint),
    Text(&'a [u8]),
}
