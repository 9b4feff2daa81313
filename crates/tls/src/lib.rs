//! Certificates, identities and mutual TLS between Sixfold's processes.
//!
//! A process has one identity, kept in a directory ([`Credentials`]) and [`install`]ed at startup. Every
//! connection between processes finds it there. A process that has none speaks plaintext.
//!
//! Reading order: `identity`, `certificate`, `files` (an identity's directory), `trust`, `credentials`,
//! `process`, then the transports `session`, `channel` and [`http`]; `authority` issues certificates, and
//! [`audit`] records what was changed or refused.

pub mod audit;
mod authority;
mod certificate;
mod channel;
mod credentials;
mod error;
mod files;
pub mod http;
mod identity;
mod process;
mod session;
mod trust;

pub use authority::{Authority, Issued, Request};
pub use certificate::Certificate;
pub use channel::Channel;
pub use credentials::{Credentials, Peer, Snapshot};
pub use error::TlsError;
pub use files::{Mode, Revoked};
pub use identity::{Expect, Identity, Role};
pub use process::{
    DEVELOPMENT_HEADER, adopt, development_directory, development_hint, for_cluster, install,
    installed,
};
pub use session::{HANDSHAKE_WITHIN, Session, is_tls};
