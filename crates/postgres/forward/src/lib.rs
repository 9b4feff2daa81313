//! Write forwarding: a proxy between a client and a replica's PostgreSQL that sends writes to the writer.
//! The README has the numbered rules (F1 and on) that comments cite.
//!
//! Reading order: [`sql`] (what a statement needs), [`session`] (where each request goes), and `proxy` (sockets,
//! TLS and authentication). The first two are pure.

#[cfg(feature = "proxy")]
mod proxy;
pub mod session;
pub mod sql;

#[cfg(feature = "proxy")]
pub use proxy::{Cluster, Connection, Proxy, Replay, Timeouts, Writer};
