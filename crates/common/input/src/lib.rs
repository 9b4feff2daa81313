//! Sizes, durations and network addresses as people type them in flags and configuration files.
//!
//! Nothing here does I/O. An error is a sentence for the operator that shows valid spellings.

pub mod address;
pub mod duration;
pub mod file;
pub mod size;
mod text;

pub use text::abbreviate;
