//! The daemon's channel to a worker that reads blocks into a replica's shared buffers (rule L101 of `shim`).
//!
//! The worker connects to [`socket_path`]. It answers each [`Run`] with one byte, or ends.

use crate::{Instance, PathText, socket, worker};

/// Adjacent blocks of a main fork.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub tablespace: u32,
    /// The number of the relation's files.
    pub relation: u32,
    pub first: u32,
    pub count: u32,
}

/// Where the daemon listens.
#[must_use]
pub fn socket_path(instance: &Instance) -> PathText {
    instance.below(b"/shm/buffers.sock")
}

/// Has the server start the worker in a database.
///
/// # Errors
/// ENOSPC if the server takes no more blocks, EAGAIN without a free worker slot, EPROTO from an older library.
pub fn start(instance: &Instance, database: u32) -> Result<(), i32> {
    worker::exchange(instance, worker::pack(worker::LOAD_BUFFERS, database)).map(drop)
}

/// Returns when the worker has read the run.
///
/// # Errors
/// The connection's errno, when the worker has ended.
pub fn load(fd: i32, run: Run) -> Result<(), i32> {
    let words = [run.tablespace, run.relation, run.first, run.count].map(u32::to_le_bytes);
    socket::send(fd, words.as_flattened(), true)?;
    socket::receive(fd, &mut [0])
}

/// The worker's side of [`load`].
///
/// # Errors
/// The connection's errno.
pub fn answer(fd: i32, read: impl FnOnce(Run)) -> Result<(), i32> {
    let mut words = [[0; 4]; 4];
    socket::receive(fd, words.as_flattened_mut())?;
    let [tablespace, relation, first, count] = words.map(u32::from_le_bytes);
    read(Run { tablespace, relation, first, count });
    socket::send(fd, &[0], true)
}
