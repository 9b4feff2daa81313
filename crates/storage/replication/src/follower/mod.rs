//! A secondary region's side: holds its volume open as a writer, and appends what the source sends.
//!
//! Reading order: [`intake`] (messages to records; pure), `connection` (the threads that talk to the source), `writer`
//! (the open volume), `run` (the loop around them).

mod connection;
pub mod intake;
mod run;
mod writer;

pub(crate) use run::Follower;
