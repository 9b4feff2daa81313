//! Tests that run a stock server as its own user. They give up root for the whole process, so they are a
//! binary of their own.

mod common;
mod relay;
mod skeleton;
mod socket_lock;
