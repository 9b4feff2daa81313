//! A replica that follows its volume instead of a writer, as in a secondary region.
//!
//! - D101: it starts at the volume's durable point, from a checkpoint and a snapshot that the daemon synthesizes.
//!   Neither a writer nor any older log or page version is needed.
//! - D102: the daemon is the standby's primary. It reads durable records from the storage nodes, lays them out as WAL
//!   and streams them over a Unix socket. Timelines come from the volume's epoch history.
//! - D103: a replica changes between a writer and its volume without a restart. It leaves the volume only once it has
//!   replayed past the writer's first record, because the writer may have no WAL before that.
//!
//! Reading order: [`handle`] and [`source`] (the feed and its state),
//! [`start`] and [`prelude`] (D101), [`ahead`] and [`tail`] (records from the nodes), [`sender`] and [`protocol`] (D102).

mod ahead;
mod handle;
mod prelude;
mod protocol;
mod sender;
mod source;
pub(super) mod start;
mod tail;

pub(super) use handle::{Feed, is_wanted};
