//! From PostgreSQL's WAL to the volume's records.
//!
//! Reading order: [`wal_tail`], `large_check`, [`split`], `drops`, [`xids`], `ended`, `running`, [`vacuum_counts`], `catalog_writes`, [`payload`], [`state`].

pub(crate) mod catalog_writes;
mod drops;
#[doc(hidden)]
pub mod ended;
mod large_check;
pub mod payload;
pub(crate) mod running;
pub mod split;
pub mod state;
pub mod vacuum_counts;
pub mod wal_tail;
pub mod xids;
