//! What the writer and replica roles share: configuration, metrics, signals, and the choice of role.
//!
//! The MySQL edition's daemon uses these too, through [`lifecycle::Edition`] and [`upkeep::Writer`].

pub(crate) mod claims;
pub mod config;
pub mod config_files;
pub mod host;
pub mod lifecycle;
pub mod metrics;
pub mod options;
pub mod region;
pub mod rewind;
pub mod role;
pub mod signals;
pub mod upkeep;
pub(crate) mod version;
