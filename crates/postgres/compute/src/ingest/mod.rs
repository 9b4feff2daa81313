//! From PostgreSQL's WAL to the volume's records.
//!
//! Reading order: [`wal_tail`], [`split`], [`xids`], `running`, [`vacuum_counts`], [`payload`], [`state`].

pub mod payload;
pub(crate) mod running;
pub mod split;
pub mod state;
pub mod vacuum_counts;
pub mod wal_tail;
pub mod xids;
