//! The agent against a host in memory.

mod password;
mod registration;
mod supervisor;
