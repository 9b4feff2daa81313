//! Reads the log from the storage nodes (rules D50 and D51).
//!
//! Reading order: `fetch` (one group's batches, from the first member that has them), `tailer` (the groups' parts
//! joined into records, in order), `range` (all records between two positions). A reader that follows the log calls
//! [`LogRequest::fetch`] and feeds a [`Tailer`]; it decides only which group to ask next, and for how much.

mod fetch;
mod range;
mod tailer;

pub use fetch::{Fetched, LogRequest};
pub use range::{LogReader, LogRecord};
pub use tailer::{HOLD_KEYS, Tailer, weight};
