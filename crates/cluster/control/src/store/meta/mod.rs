//! Where the control plane's records live: text under paths, changed all or none if what they rest on is
//! still so, some of it only as long as a lease.
//!
//! Every change of a store has a revision of its own, and revisions ascend. A [`Compare`] names the revision
//! at which a path was last written, so a change that is late, repeated or made by somebody who does not
//! know the newest state fails as a whole.
//!
//! Reading order: [`MetaStore`], [`embedded`] (one file, one process), [`etcd`] (many processes; spoken to
//! through `gateway`), [`conformance`] (what both must do).

mod access;
pub mod conformance;
pub mod embedded;
mod error;
pub mod etcd;
mod gateway;
mod interface;

pub use error::MetaError;
pub use interface::{Compare, Lease, MetaStore, Record, Snapshot, Write};
