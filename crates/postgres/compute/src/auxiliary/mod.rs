//! State that PostgreSQL does not log, put into the volume as payloads on logical messages.
//!
//! Reading order: [`message`], [`requests`], [`file_copy`], [`free_space`].

pub mod file_copy;
pub mod free_space;
pub mod message;
pub mod requests;
