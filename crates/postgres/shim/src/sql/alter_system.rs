//! Fails an `ALTER SYSTEM` with the daemon's reason for refusing it (rule L53), or if the daemon has not seen it (L124).

use std::ffi::CStr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use seam::sys;
use seam::worker::REFUSAL_FILE;

use super::abi::{self, Server};

const REASON_BYTES_MAX: usize = 1024;

static IS_STORED: AtomicBool = AtomicBool::new(false);

/// The daemon has put this process's new settings into the volume.
pub fn note_stored() {
    IS_STORED.store(true, Relaxed);
}

/// Runs an `ALTER SYSTEM`, and raises an error unless its result has reached the volume.
pub(super) fn require_stored(server: &Server, statement: impl FnOnce()) {
    IS_STORED.store(false, Relaxed);
    statement();
    if !IS_STORED.load(Relaxed) {
        crate::checks::unsupported(&[b"its ALTER SYSTEM does not sync postgresql.auto.conf.tmp"]);
        server.raise(
            *b"0A000",
            c"ALTER SYSTEM was not stored in the volume, because Sixfold does not support this PostgreSQL release",
        );
    }
}

/// Raises the error, and returns only if the reason cannot be read. PostgreSQL then removes the new file. It holds
/// `AutoFileLock`, so the reason is this statement's.
pub fn raise_refusal() {
    let Ok(server) = abi::server() else { return };
    let Ok(fd) = sys::open(REFUSAL_FILE, libc::O_RDONLY, 0) else { return };
    let mut text = [0; REASON_BYTES_MAX + 1];
    let length = text.get_mut(..REASON_BYTES_MAX).and_then(|room| sys::read(fd, room).ok());
    sys::close(fd);
    if length.is_some_and(|length| length > 0)
        && let Ok(reason) = CStr::from_bytes_until_nul(&text)
    {
        // `invalid_parameter_value`, as for a value that PostgreSQL refuses itself.
        server.raise(*b"22023", reason);
    }
}
