//! A failure, with the path that it concerns.

use std::io;
use std::path::{Path, PathBuf};

/// What could not be done, and why. It converts to the system's error for callers that name the path themselves.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}", .path.display())]
pub struct Error {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl Error {
    pub(crate) fn of(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error { action, path: path.to_owned(), source }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        error.source
    }
}
