//! Encryption at rest: data keys that seal bytes, and master keys that wrap data keys.
//!
//! Reading order: [`key`] (the cipher), [`master`], [`wrap`], [`source`] (where master keys come from).
//! Formats and rules: `README.md`.

pub mod error;
pub mod key;
pub mod master;
pub mod source;
pub mod wrap;

pub use error::KeyError;
pub use key::{Key, KeyId, OVERHEAD, Unauthentic};
pub use master::MasterKeys;
pub use source::{KeySource, configure, configured};
pub use zeroize::Zeroizing;
