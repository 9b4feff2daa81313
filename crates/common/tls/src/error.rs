//! Why credentials cannot be read, written or issued. No message contains key material.

use std::io;
use std::path::{Path, PathBuf};

/// A problem with certificates or their files. Each needs an operator.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read or written.
    #[error("cannot {what} {}: {reason}", path.display())]
    File {
        /// What was being done.
        what: &'static str,
        /// To which file.
        path: PathBuf,
        /// Why not.
        reason: io::Error,
    },
    /// A file's content or a request is wrong; the text says what to do.
    #[error("{0}")]
    Invalid(String),
}

impl TlsError {
    pub(crate) fn file(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> TlsError {
        let path = path.to_owned();
        move |reason| TlsError::File { what, path, reason }
    }

    pub(crate) fn content(path: &Path, why: impl std::fmt::Display) -> TlsError {
        TlsError::Invalid(format!("{}: {why}", path.display()))
    }
}

/// A connection's error when one side does not accept the other.
pub(crate) fn denied(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why.into())
}
