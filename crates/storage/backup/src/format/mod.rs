//! The objects of a backup and their keys. Pure; `FORMAT.md` describes the bytes.
//!
//! Reading order: [`keys`], [`envelope`] (compression and checksum), [`index`], [`log`], [`chunk`].

pub mod chunk;
pub mod envelope;
mod fields;
pub mod index;
pub mod keys;
pub mod log;

pub use fields::FormatError;
