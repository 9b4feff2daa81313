//! The crate's tests: against a real server, and on generated input.

mod generated;
mod mysql;
mod server;
