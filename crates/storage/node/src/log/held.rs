//! A segment in the log loop, and what the loop remembers of it.

use std::time::{Duration, Instant};

use protocol::Segment;
use types::{Epoch, History, Lsn, Span};
use wire::SegmentSpec;

use crate::metrics::SegmentGauges;

/// A writer that spoke less than this ago will do so again.
const FED: Duration = Duration::from_secs(1);

/// See the module's description.
pub(crate) struct Held {
    pub(crate) segment: Segment,
    pub(crate) spec: SegmentSpec,
    /// Marks last told to the store.
    pub(super) marks: (Span, Lsn, u64),
    /// How far the newest writer heard here has sent.
    sent: (Epoch, Lsn),
    /// The newest durable point that a writer told.
    durable: Lsn,
    /// When a writer last sent parts.
    fed: Option<Instant>,
    /// SCL last published.
    scl: Lsn,
    /// As last published.
    pub(super) is_full: bool,
    pub(super) gauges: SegmentGauges,
}

impl Held {
    pub(super) fn new(spec: SegmentSpec, segment: Segment, gauges: SegmentGauges) -> Held {
        let (marks, sent) = ((Span::ZERO, Lsn::ZERO, 0), (Epoch(0), Lsn::ZERO));
        let (durable, scl) = (Lsn::ZERO, Lsn::ZERO);
        Held { segment, spec, marks, sent, durable, fed: None, scl, is_full: false, gauges }
    }

    /// Notes how far a writer has sent. Whether a commit may wait for that: what is sent again, because this node
    /// was away, is durable elsewhere.
    pub(crate) fn note_sent(&mut self, header: &wire::BatchHeader) -> bool {
        self.sent = self.sent.max((header.epoch, header.last));
        self.durable = self.durable.max(header.vdl.end);
        if header.last > header.base {
            self.fed = Some(Instant::now());
        }
        header.last > self.durable
    }

    /// Whether a writer feeds this segment. What a peer is ahead by is then on its way here too, and
    /// fetching it would only carry it twice.
    pub(crate) fn is_fed(&self, now: Instant) -> bool {
        self.fed.is_some_and(|fed| now < fed + FED)
    }

    /// Whether a peer with this history and SCL has something that this segment has not.
    pub(crate) fn lacks(&self, history: &History, scl: Lsn) -> bool {
        let own = self.segment.report();
        (history.last_epoch(), scl) > (own.history.last_epoch(), own.scl)
    }

    /// Its SCL and a peer's, if the peer holds a full copy under the same history.
    pub(crate) fn scls(&self, peer: &wire::SegmentReport) -> Option<(Lsn, Lsn)> {
        let own = self.segment.report();
        (peer.full && own.history == peer.history).then_some((own.scl, peer.scl))
    }

    /// Whether this segment is full and has all of a peer's log.
    pub(crate) fn is_level_with(&self, peer: &wire::SegmentReport) -> bool {
        let own = self.segment.report();
        own.full && own.history == peer.history && own.scl >= peer.scl
    }

    /// Whether this segment and a peer are full and have the same log, all of which is known to be durable.
    pub(crate) fn is_settled_like(&self, peer: &wire::SegmentReport) -> bool {
        let is_same = self.is_level_with(peer) && peer.full && self.segment.scl() == peer.scl;
        is_same && peer.scl <= self.segment.vdl().end.min(peer.vdl.end)
    }

    /// Whether something is known to be missing, or was a moment ago: gossip is urgent.
    pub(super) fn is_behind(&mut self, report: &wire::SegmentReport) -> bool {
        let moved = std::mem::replace(&mut self.scl, report.scl) != report.scl;
        self.is_full = report.full;
        let (epoch, last) = self.sent;
        let gap = report.history.last_epoch() == epoch && report.scl < last;
        gap || (moved && !report.full)
    }
}
