//! From PostgreSQL's WAL to the volume's records.
//!
//! Reading order: [`wal_tail`], `large_check`, [`split`], `drops`, [`xids`], `ended`, `running`, [`vacuum_counts`], `catalog_writes`, [`payload`], `plain`, [`turn`], [`state`].

pub(crate) mod catalog_writes;
mod drops;
#[doc(hidden)]
pub mod ended;
mod large_check;
pub mod payload;
mod plain;
pub(crate) mod running;
pub mod split;
pub mod state;
#[doc(hidden)]
pub mod turn;
pub mod vacuum_counts;
pub mod wal_tail;
pub mod xids;
