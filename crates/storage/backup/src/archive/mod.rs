//! Writes backups. Each storage node runs an [`agent`], which runs one [`archiver`] for each volume that the control
//! plane assigns to it.
//!
//! Reading order: [`archiver`], `coverage` (which moments are complete), `collector` (deleting objects), [`agent`].

pub mod agent;
pub mod archiver;
mod collector;
mod coverage;
mod lull;
