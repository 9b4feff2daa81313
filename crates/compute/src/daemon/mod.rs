//! What the writer and replica roles share: configuration, metrics, signals, and the choice of role.

pub mod config;
pub mod config_files;
pub mod host;
pub mod metrics;
pub mod options;
pub mod region;
pub mod rewind;
pub mod role;
pub mod signals;
pub(crate) mod version;
