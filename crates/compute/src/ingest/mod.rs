//! From PostgreSQL's WAL to the volume's records.
//!
//! Reading order: [`wal_tail`], [`split`], [`xids`], [`payload`], [`state`].

pub mod payload;
pub mod split;
pub mod state;
pub mod wal_tail;
pub mod xids;
