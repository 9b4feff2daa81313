//! The redo log: a stream of mini-transactions, cut into blocks and spread over the files in `#innodb_redo`.
//!
//! ```text
//! mini-transaction   one record whose type has bit 7 set, or several records and then the byte 31
//! record             type  tablespace  page  payload
//! ```
//!
//! A record does not state its length, so nothing after a record of an unknown type can be read.
//!
//! Reading order: `input`, `index`, `operation`, `record`, `block`, `tail`, `fresh`.

mod block;
mod fresh;
mod index;
mod input;
mod operation;
mod record;
mod tail;

pub use block::{BLOCK_BYTES, FILE_HEADER_BYTES, Position};
pub use fresh::FreshLog;
pub use index::Index;
pub(super) use index::{Column, Width};
pub(super) use input::put_long;
pub use operation::{Fields, NewRow, NewRows, Operation, Stamp, Update};
pub(super) use record::{AUTO_INCREMENT, CORRUPT_INDEXES, COUNTER, SINGLE};
pub use record::{Counter, CounterValue, Mtr, Mtrs, Record, Records};
pub use tail::{Accepted, Tail};
