//! Integration tests of the protocol's state machines.

mod chain;
mod holds;
mod members;
mod recovery;
mod transcripts;
mod writer;
