//! The process that the services are children of.
//!
//! Reading order: [`parent`], [`request`] (its socket), [`takeover`] (its start), [`last_backup`] (its end).

mod last_backup;
pub(crate) mod parent;
pub(crate) mod request;
pub(crate) mod takeover;
