//! Integration tests of the protocol's state machines.

mod chain;
mod fleet;
mod holds;
mod members;
mod recovery;
mod transcripts;
mod writer;
