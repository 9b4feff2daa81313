//! The daemon on its host: its configuration, signals and directory, and the health of its server.

pub(crate) mod config;
pub mod directory;
pub(crate) mod health;
pub mod signals;
