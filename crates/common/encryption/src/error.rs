//! Why a key is not available. No message contains key material.

use crate::key::{KeyId, list};

/// Why master keys cannot be loaded, or do not open something.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The file or command gave no valid keys.
    #[error("{0}")]
    Source(String),
    /// No master key is configured.
    #[error(
        "it is encrypted with master key {}, and no master key is configured; set --master-key-file \
         or --master-key-command",
        list(needed)
    )]
    Missing {
        /// Any of these opens it.
        needed: Vec<KeyId>,
    },
    /// None of the configured master keys fits.
    #[error(
        "wrong master key: it is encrypted with key {}, but the configured key is {}; add the right \
         key to the master key file or the command's output",
        list(needed),
        list(configured)
    )]
    Wrong {
        /// Any of these opens it.
        needed: Vec<KeyId>,
        /// These were tried.
        configured: Vec<KeyId>,
    },
    /// The wrapped bytes were changed, or come from another place.
    #[error("the wrapped key is corrupt: {0}")]
    Corrupt(&'static str),
}
