//! Connections between the processes: handshake, framing, delay between zones.
//!
//! One TCP stream, opened by [`wire::Hello`] and [`wire::Welcome`], then messages both ways.
//! [`Client`] blocks; [`Connection`] is for an event loop. Both pass every byte through a [`tls::Session`],
//! which encrypts when the process has credentials.
//!
//! Reading order: [`party`] (who speaks, and the handshake's checks), [`socket`], [`client`],
//! [`connection`], [`timer`].

mod client;
mod connection;
mod error;
#[doc(hidden)]
pub mod faults;
mod party;
mod socket;
mod timer;

pub use client::Client;
pub use connection::{Connection, Peer, READS_MAX, Received, Sent};
pub use error::LinkError;
pub use party::{Host, Party, letter};
pub use socket::{configure, resolve};
pub use timer::DueTimer;
