//! Which connection a request came from, so that any thread can answer it.

/// Number of a connection, unique in the process's life.
pub(crate) type ConnectionId = u64;

/// Where an answer goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Requester {
    pub(crate) at: usize,
    pub(crate) line: ConnectionId,
    pub(crate) request: u64,
}
