//! Admits replicas' WAL senders and the agent's sessions, whatever has been done to roles (rule L16).
//!
//! A WAL sender needs a role that may log in and replicate, and users may lock, demote or rename `postgres`. The
//! daemon therefore connects under a name of its own, and this hook makes that the bootstrap superuser, which cannot
//! be dropped. The two rights are set in this process's catalog cache only; the catalog is not changed.

use std::ffi::{CStr, c_int};

use seam::worker::{ADMINISTRATOR, REPLICATION_USER};

use super::abi::{self, NAME_BYTES, Port, Role, Server};

const AUTHENTICATED: c_int = 0;
const BOOTSTRAP_SUPERUSER: usize = 10;
/// The caches `AUTHNAME` and `AUTHOID`.
const BY_NAME: c_int = 10;
const BY_OID: c_int = 11;

/// The server's `ClientAuthentication_hook`.
///
/// # Safety
/// The server calls it with its connection, inside a transaction.
pub unsafe extern "C" fn after_authentication(port: *mut Port, status: c_int) {
    let Ok(server) = abi::server() else { return };
    // SAFETY: the caller's promise. The user's name has room for any role's: it is as long as a name can be.
    unsafe {
        let user = Port::user(port);
        crate::routed::forwarding::send_verifier(user, status == AUTHENTICATED);
        let is_physical = *server.am_walsender && !*server.am_db_walsender;
        let is_local = c_int::from((*port).local.address.ss_family) == libc::AF_UNIX;
        let own_name = if is_physical { REPLICATION_USER } else { ADMINISTRATOR };
        let is_ours = CStr::from_ptr(user).to_bytes() == own_name.as_bytes();
        if !(status == AUTHENTICATED && is_local && is_ours) {
            return;
        }
        change_cached_role(server, BY_OID, BOOTSTRAP_SUPERUSER, |role| {
            role.can_replicate = true;
            user.cast::<[u8; NAME_BYTES]>().write(role.name);
        });
        change_cached_role(server, BY_NAME, user as usize, |role| role.can_login = true);
    }
}

/// # Safety
/// Inside a transaction; `key` is a key of that cache.
unsafe fn change_cached_role(
    server: &Server,
    cache: c_int,
    key: usize,
    change: impl FnOnce(&mut Role),
) {
    // SAFETY: a cached tuple is this process's own copy, valid until it is released.
    unsafe {
        let tuple = (server.SearchSysCache1)(cache, key);
        if tuple.is_null() {
            return;
        }
        let header = (*tuple).header;
        change(&mut *header.byte_add((*header).data_offset.into()).cast::<Role>());
        (server.ReleaseSysCache)(tuple);
    }
}
