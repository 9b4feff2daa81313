//! The parts of MySQL's client protocol that a proxy and a supervisor need: [`packet`]s, a small blocking [`Client`]
//! for text queries, the [`server`]'s side of the same, and the tokens of [`sql`].

mod client;
#[doc(hidden)]
pub mod kill;
pub mod packet;
pub mod server;
pub mod sql;

pub use client::{Client, Error, Rows, identifier, password_hash, quote};
