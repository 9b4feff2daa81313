//! The objects of a backup and their keys. Pure; `FORMAT.md` describes the bytes.
//!
//! Reading order: [`keys`], [`envelope`] (compression and checksum), [`index`], [`log`], [`chunk`]; then what
//! later formats add: `id`, `log_table`, `batch_log`, `save`, `save_table`, `periods`, `series`, `steps`, `root`, and for reading format 2
//! `delta` and `manifest`. Those are public only for the tests.

pub mod chunk;
pub mod envelope;
mod fields;
pub mod index;
pub mod keys;
pub mod log;

#[doc(hidden)]
pub mod batch_log;
#[doc(hidden)]
pub mod delta;
#[doc(hidden)]
pub mod id;
#[doc(hidden)]
pub mod log_table;
#[doc(hidden)]
pub mod manifest;
#[doc(hidden)]
pub mod periods;
#[doc(hidden)]
pub mod root;
#[doc(hidden)]
pub mod save;
#[doc(hidden)]
pub mod save_table;
#[doc(hidden)]
pub mod series;
mod steps;
pub(crate) mod tenure;

pub use fields::FormatError;
