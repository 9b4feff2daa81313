//! What the writer and replica roles share: configuration, metrics, signals, and the choice of role.

pub mod config;
pub mod host;
pub mod metrics;
pub mod role;
pub mod signals;
