//! Turns a backup into a new volume.
//!
//! Reading order: [`plan`] (which image, and where the log ends), `objects` (reading them), [`replay`] (the records
//! of the new volume), [`target`] (writing them), [`drill`] (`backup verify`).

pub mod drill;
mod objects;
pub mod plan;
pub mod replay;
pub mod target;

/// How far a long operation is: its phase, and how many of how many objects or groups it has read. An error stops it.
pub type Report<'a> = &'a mut dyn FnMut(&'static str, u64, u64) -> anyhow::Result<()>;
