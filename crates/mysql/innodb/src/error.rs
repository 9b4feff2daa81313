//! Why a log cannot be decoded or applied. Every case stops the caller; nothing is skipped (rule I1).

/// See the module's description.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A record of a kind that is not implemented.
    #[error("unsupported InnoDB redo record: {0}")]
    Unsupported(String),
    /// Bytes that are not a record.
    #[error("malformed InnoDB redo: {0}")]
    Malformed(&'static str),
    /// A record that contradicts its page.
    #[error("InnoDB redo does not fit its page: {0}")]
    Mismatch(&'static str),
    /// A write to the log file that breaks an assumption about the server.
    #[error("unexpected write to InnoDB's log at LSN {lsn}: {what}")]
    Write {
        /// Where the next mini-transaction was expected.
        lsn: u64,
        /// What happened instead.
        what: &'static str,
    },
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Fails with [`Error::Mismatch`] unless `holds`.
pub(crate) fn fits(holds: bool, what: &'static str) -> Result<()> {
    if holds { Ok(()) } else { Err(Error::Mismatch(what)) }
}
