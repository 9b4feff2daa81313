//! State that PostgreSQL does not log, put into the volume as payloads on logical messages.
//!
//! Reading order: [`message`], [`requests`], [`file_copy`], `promoted_maps`, [`free_space`].

pub mod file_copy;
pub mod free_space;
pub mod message;
pub(crate) mod promoted_maps;
pub mod requests;
