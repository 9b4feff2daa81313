//! What goes into the hot log: the protocol's entries, as bytes.

use types::SegmentId;
use wire::PackedBatch;

pub use protocol::{HeldPart, LogEntry, SegmentState};

use crate::codec::put_state;
use crate::log::{Entry, Kind};

/// A [`LogEntry`] whose batch is encoded, so that the log stores it as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PackedEntry {
    /// Parts.
    Batch(PackedBatch),
    /// The segment's state from here on.
    State(SegmentState),
}

impl From<&LogEntry> for PackedEntry {
    fn from(entry: &LogEntry) -> PackedEntry {
        match entry {
            LogEntry::Batch(batch) => PackedEntry::Batch(batch.into()),
            LogEntry::State(state) => PackedEntry::State(state.clone()),
        }
    }
}

/// The entry as the log holds it: a batch's own bytes, or a state's.
pub(crate) fn encode(segment: SegmentId, entry: &PackedEntry) -> Entry {
    match entry {
        PackedEntry::Batch(batch) => {
            Entry { segment, kind: Kind::Batch, payload: batch.encoded().clone() }
        }
        PackedEntry::State(state) => {
            let mut payload = Vec::new();
            put_state(&mut payload, state);
            Entry { segment, kind: Kind::State, payload: payload.into() }
        }
    }
}
