//! Sockets, and messages between the node's threads.
//!
//! Reading order: [`connections`] (of one event loop), [`access`] (who may send what), [`peers`] (outgoing, to other nodes),
//! [`requests`] (awaiting a reply), [`channels`] (between threads).

pub(crate) mod access;
pub(crate) mod channels;
pub(crate) mod connections;
pub(crate) mod peers;
pub(crate) mod requests;
