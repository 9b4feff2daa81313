//! What opening the store, reading the chain and scanning return.

use bytes::Bytes;
use types::{Lsn, PageKey};
use wire::{Batch, SegmentSpec};

use crate::entry::{HeldPart, SegmentState};

/// A segment as the disk gave it back.
#[derive(Clone, Debug)]
pub struct RestoredSegment {
    /// The segment and its members; no members when the manifest was damaged.
    pub spec: SegmentSpec,
    /// Its state; `full` is false when acknowledged parts may be missing (see `damage`).
    pub state: SegmentState,
    /// Every live part that ends at or below is held, in page files: the chain begins here.
    pub flushed: Lsn,
    /// Live parts above `flushed` that the log holds, by end.
    pub held: Vec<HeldPart>,
    /// What was found damaged: the segment is to be rebuilt from its peers.
    pub damage: Option<String>,
}

/// Answer of [`Store::read_chain`](crate::Store::read_chain).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Chain {
    /// Live batches in chain order.
    Batches(Vec<Batch>),
    /// The log no longer reaches back that far; it does to this position.
    Forgotten(Lsn),
}

/// Answer of [`Store::scan`](crate::Store::scan): key, version and content of pages; first key not looked at.
pub type ScanPage = (Vec<(PageKey, Lsn, Bytes)>, Option<PageKey>);
