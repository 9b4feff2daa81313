//! Failures of a connection. All but `Refused` mean: this connection is over, make another.

use std::io;

use types::NodeId;
use wire::{Refusal, Welcome, WireError};

/// Why a connection, or one request on it, failed.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The address does not resolve.
    #[error("address {address} cannot be resolved: {source}")]
    Address {
        /// As configured.
        address: String,
        /// Why.
        source: io::Error,
    },
    /// The network failed.
    #[error("{what} {peer}: {source}")]
    Io {
        /// What was being done.
        what: &'static str,
        /// With whom.
        peer: String,
        /// Why.
        source: io::Error,
    },
    /// The peer closed the connection.
    #[error("{peer} closed the connection")]
    Closed {
        /// Who.
        peer: String,
    },
    /// The peer sent what breaks the format.
    #[error("protocol error from {peer}: {source}")]
    Wire {
        /// Who.
        peer: String,
        /// Which rule.
        source: WireError,
    },
    /// The peer understood and declined. During the handshake the connection is over; after it
    /// only the request is.
    #[error("{peer} refused: {refusal}")]
    Refused {
        /// Who.
        peer: String,
        /// Its reason, which tells what to do.
        refusal: Refusal,
    },
    /// Another node answers at the address: two must never count as one, nor one as two.
    #[error("expected node {wanted} at {address} but found {found}; check the nodes' addresses")]
    Stranger {
        /// Where.
        address: String,
        /// Who.
        found: NodeId,
        /// Who should.
        wanted: NodeId,
    },
    /// The peer was turned away by us.
    #[error("rejected connection from {peer}: {refusal}")]
    TurnedAway {
        /// Who.
        peer: String,
        /// Our reason.
        refusal: Refusal,
    },
    /// A frame that has no place where it came.
    #[error("protocol error: {peer} sent {what} unexpectedly")]
    Unexpected {
        /// Who.
        peer: String,
        /// What.
        what: &'static str,
    },
}

impl LinkError {
    /// Fails unless the node that answered is the one wanted.
    pub(crate) fn unless_wanted(
        wanted: NodeId,
        welcome: &Welcome,
        address: &str,
    ) -> Result<(), LinkError> {
        let found = welcome.node;
        let stranger = || LinkError::Stranger { address: address.to_owned(), found, wanted };
        (found == wanted).then_some(()).ok_or_else(stranger)
    }

    /// Fails if a node's certificate names another node than it says it is.
    pub(crate) fn unless_certified(
        session: &tls::Session,
        welcome: &Welcome,
        address: &str,
    ) -> Result<(), LinkError> {
        let Some(certified) = session.identity() else { return Ok(()) };
        if certified.name() == Some(welcome.node.as_str()) {
            return Ok(());
        }
        let why = format!("it says it is {}, but its certificate is {certified}", welcome.node);
        let source = io::Error::new(io::ErrorKind::PermissionDenied, why);
        Err(LinkError::Io { what: "cannot trust", peer: address.to_owned(), source })
    }

    /// The peer's refusal, if that is what it was.
    #[must_use]
    pub fn refusal(&self) -> Option<&Refusal> {
        match self {
            LinkError::Refused { refusal, .. } => Some(refusal),
            _ => None,
        }
    }

    /// Whether nothing is wrong but that nothing came in time.
    #[must_use]
    pub fn is_timeout(&self) -> bool {
        use io::ErrorKind::{TimedOut, WouldBlock};
        matches!(self, LinkError::Io { source, .. } if matches!(source.kind(), WouldBlock | TimedOut))
    }
}
