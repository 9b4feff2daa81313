//! The redo log: a ring of mini-transactions, each an atomic list of records.
//!
//! ```text
//! mini-transaction   record...  lap bit (0 or 1)  CRC-32C of the records
//! record             first byte  [more length]  [tablespace, page]  payload
//! first byte         bit 7: same page as before (before any page: a file record); bits 6-4: kind; bits 3-0: length
//! ```
//!
//! Reading order: `number`, `record`, `ring`, `tail`.

mod number;
mod record;
mod ring;
mod tail;

pub use record::{FileChange, Insert, Mtr, Mtrs, Operation, PageId, Record, Records, Shape};
pub use ring::{FreshLog, RING_START, Ring};
pub use tail::{Accepted, Tail};
