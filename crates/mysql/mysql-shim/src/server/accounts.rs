//! Who a session acts as, which the server calls its security context.

use std::ffi::{CStr, CString, c_char};

use mysql_seam::peers::Caller;

use super::symbols::{Session, functions};

/// Where a security context has a pointer to the user's name, the account's name, and its global privileges.
const USER_AT: usize = 8;
pub const ACCOUNT_AT: usize = 24;
pub const PRIVILEGES_AT: usize = 1712;
/// The longest names that fit.
const USER_BYTES_MAX: usize = 383;
const HOST_BYTES_MAX: usize = 255;

functions! {
    fn user(session: Session) -> *const c_char = c"thd_user_name";
    fn account_user(session: Session, length: &mut usize) -> *mut c_char = c"thd_priv_user";
    fn account_host(session: Session, length: &mut usize) -> *mut c_char = c"thd_priv_host";
}

/// The fields of a session's current context.
struct Context {
    user: *mut *const c_char,
    account_user: *mut c_char,
    account_host: *mut c_char,
    privileges: *mut u64,
}

impl Context {
    fn of(session: Session) -> Option<Context> {
        // SAFETY: the session is this thread's. A replica has checked the place of the privileges at its start.
        unsafe {
            let name = account_user(session, &mut 0);
            let start = (!name.is_null()).then(|| name.sub(ACCOUNT_AT))?;
            let context = Context {
                user: start.add(USER_AT).cast(),
                account_user: name,
                account_host: account_host(session, &mut 0),
                privileges: start.add(PRIVILEGES_AT).cast(),
            };
            (*context.user == user(session)).then_some(context)
        }
    }
}

/// Who a session of a replica acts as now: its user, with its role, or a routine's definer. `None` for the server's own threads.
pub fn caller(session: &Session) -> Option<Caller<'_>> {
    let context = Context::of(*session)?;
    // SAFETY: the names are terminated, and only this thread changes them.
    unsafe {
        let text = |name: *const c_char| (!name.is_null()).then(|| CStr::from_ptr(name).to_bytes());
        Some(Caller {
            user: text(*context.user)?,
            account_user: text(context.account_user)?,
            account_host: text(context.account_host)?,
            privileges: *context.privileges,
        })
    }
}

/// Runs `work` with one of the daemon's sessions on a replica acting as the caller. The session keeps the caller's account
/// and privileges, so it must end afterwards.
pub fn act_as<T>(session: Session, caller: Caller<'_>, work: impl FnOnce() -> T) -> Option<T> {
    let (context, user) = (Context::of(session)?, CString::new(caller.user).ok()?);
    if caller.account_user.len() > USER_BYTES_MAX || caller.account_host.len() > HOST_BYTES_MAX {
        return None;
    }
    // SAFETY: the names fit, and no other thread sees this session. The server frees its own pointer, which is put back.
    unsafe {
        for (name, into) in [
            (caller.account_user, context.account_user),
            (caller.account_host, context.account_host),
        ] {
            into.copy_from_nonoverlapping(name.as_ptr().cast(), name.len());
            into.add(name.len()).write(0);
        }
        *context.privileges = caller.privileges;
        let own = context.user.replace(user.as_ptr());
        let result = work();
        *context.user = own;
        Some(result)
    }
}
