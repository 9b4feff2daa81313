//! The daemon's requests for a sample of the server's sessions, and for a pause of replay (rules L110 and L112 of `shim`).
//!
//! A sample follows the worker's answer as one text of [`crate::sql`]. It is a run of records, each of which is a kind
//! and then its fields. Every one of these ends with a NUL byte, and numbers are decimal.

use crate::{Instance, socket, sys, worker};

/// The kind of command that asks for a sample.
pub const TAKE: u32 = 9;
/// The kind that pauses replay if its argument is 1, and otherwise resumes it.
pub const PAUSE_REPLAY: u32 = 10;

/// The postmaster's process id, clients, `max_connections`, and the age of the oldest transaction id.
pub const SERVER: &str = "server";
/// Its id, buffer hits and buffer reads.
pub const DATABASE: &str = "database";
/// Its process id, whether it runs a statement, microseconds since that began, the wait's class and name, the process
/// ids that block it, and the statement.
pub const SESSION: &str = "session";

/// Asks for a sample; returns the connection on which it follows, which the caller closes.
///
/// # Errors
/// The errno, if the worker cannot be reached or is too old.
pub fn request(instance: &Instance) -> Result<i32, i32> {
    let fd = socket::connect_to(&instance.worker_socket())?;
    worker::exchange_on(fd, worker::pack(TAKE, 0)).map(|_| fd).inspect_err(|_| sys::close(fd))
}

/// Pauses or resumes a replica's replay.
///
/// # Errors
/// As [`request`], and EROFS on a writer.
pub fn pause_replay(instance: &Instance, is_paused: bool) -> Result<(), i32> {
    worker::exchange(instance, worker::pack(PAUSE_REPLAY, is_paused.into())).map(drop)
}
