//! Reports and batches for the readers' unit tests.

use bytes::Bytes;
use types::{
    Epoch, EpochStart, GroupId, History, Lsn, MembershipEpoch, NodeId, SegmentId, Span, Timeline,
    VolumeId,
};
use wire::{Batch, BatchHeader, Part, PartMeta, SegmentReport};

pub(super) const SEGMENT: SegmentId = SegmentId { volume: VolumeId(1), group: GroupId(0) };

pub(super) fn node(number: usize) -> NodeId {
    format!("n{number}").parse().expect("a name")
}

/// The report of a full member that follows this epoch.
pub(super) fn report(epoch: u64, scl: u64) -> SegmentReport {
    let entry = EpochStart { epoch: Epoch(epoch), begins: Lsn(epoch * 100), timeline: Timeline(1) };
    SegmentReport {
        scl: Lsn(scl),
        sealed: Epoch(epoch),
        history: History::new(vec![entry]).expect("ordered"),
        vdl: Span { start: Lsn(8), end: Lsn(16) },
        low_water: Lsn(0),
        watermark: 0,
        membership: MembershipEpoch(1),
        since: MembershipEpoch(1),
        full: true,
    }
}

/// A part of the record at `start`, in a log whose records are ten bytes long. `shared` are its other groups.
pub(super) fn part(start: u64, shared: &[u32]) -> Part {
    let span = Span { start: Lsn(start), end: Lsn(start + 10) };
    let shared = shared.iter().copied().map(GroupId).collect();
    let meta = PartMeta { span, prev: Lsn(start - 10), shared };
    Part { meta, changes: Vec::new(), body: Bytes::from_static(b"body") }
}

/// A batch that continues its group's log at `base`. Its watermark is its end.
pub(super) fn batch(base: u64, parts: Vec<Part>) -> Batch {
    let last = parts.last().expect("a part").meta.span.end;
    let header = BatchHeader {
        segment: SEGMENT,
        epoch: Epoch(1),
        membership: MembershipEpoch(1),
        base: Lsn(base),
        last,
        vdl: Span::ZERO,
        low_water: Lsn::ZERO,
        watermark: last.0,
    };
    Batch { header, parts }
}
