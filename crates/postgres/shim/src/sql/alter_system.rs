//! Fails an `ALTER SYSTEM` with the daemon's reason for refusing it (rule L53).

use std::ffi::CStr;

use seam::sys;
use seam::worker::REFUSAL_FILE;

use super::abi;

const REASON_BYTES_MAX: usize = 1024;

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
