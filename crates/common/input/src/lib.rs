//! Sizes, durations and network addresses as people type them in flags and configuration files.
//!
//! Nothing here does I/O. An error is a sentence for the operator that shows valid spellings.

pub mod address;
pub mod duration;
pub mod file;
mod plural;
pub mod size;
mod text;

#[doc(hidden)]
pub use plural::plural;
pub use text::abbreviate;
