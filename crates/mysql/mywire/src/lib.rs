//! The parts of MySQL's client protocol that a proxy and a supervisor need: [`packet`]s, and a small blocking
//! [`Client`] for text queries.

mod client;
pub mod packet;

pub use client::{Client, Error, Rows, password_hash, quote};
