//! What tests with a stock server need.

#![expect(unsafe_code, reason = "giving up root is a foreign call")]

/// Where its programs are.
pub fn pg_bin() -> std::path::PathBuf {
    std::env::var_os("SIXFOLD_PG15_BIN").unwrap_or("/usr/lib/postgresql/15/bin".into()).into()
}

/// PostgreSQL refuses root; the whole test process becomes its usual user.
pub fn leave_root() {
    // SAFETY: plain foreign calls; the password entry is read before any other call replaces it.
    unsafe {
        if libc::geteuid() == 0 {
            let entry = libc::getpwnam(c"postgres".as_ptr());
            assert!(!entry.is_null(), "a user named postgres is needed");
            assert_eq!(libc::setgid((*entry).pw_gid), 0);
            assert_eq!(libc::setuid((*entry).pw_uid), 0);
        }
    }
}
