//! The in-memory index of a segment: what the log holds and page files do not hold yet.
//!
//! Reading order: `chunked`, `table` (changes by page), `links` (the chain of batches), `recent` (a cache of
//! the newest batches), `segment_index` (all of them under one lock).

mod chunked;
mod links;
mod recent;
mod segment_index;
mod table;

pub(crate) use segment_index::{Index, Run};
pub(crate) use table::{Size, Table};
