//! Integration tests of the protocol's state machines.

mod chain;
mod members;
mod recovery;
mod transcripts;
mod writer;
