//! Peers that answer but are far behind, as when they are throttled during a bulk load. The log is kept longer for
//! them (rule N23), because copying a whole segment costs far more than catching up.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use types::{Lsn, NodeId, SegmentId};

/// A peer lags when its SCL is this far behind.
const LAG_BYTES: u64 = 16 << 20;
/// A report counts for so long: three rounds of gossip with all peers.
const VALID_FOR: Duration = Duration::from_secs(15);

/// When each lagging copy last reported.
#[derive(Default)]
pub(crate) struct Lagging(BTreeMap<(SegmentId, NodeId), Instant>);

impl Lagging {
    /// Takes this node's SCL and the one that a peer has just reported. Returns whether the peer lags.
    pub(crate) fn note(
        &mut self,
        copy: (SegmentId, NodeId),
        (own, theirs): (Lsn, Lsn),
        now: Instant,
    ) -> bool {
        let lags = own.0.saturating_sub(theirs.0) >= LAG_BYTES;
        match lags {
            true => self.0.insert(copy, now),
            false => self.0.remove(&copy),
        };
        lags
    }

    /// Whether any peer has reported a lag recently.
    pub(crate) fn any(&mut self, now: Instant) -> bool {
        self.0.retain(|_, reported| now < *reported + VALID_FOR);
        !self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use types::{GroupId, VolumeId};

    use super::*;

    #[test]
    fn a_peer_lags_until_it_catches_up_or_stops_answering() {
        let segment = SegmentId { volume: VolumeId(1), group: GroupId(0) };
        let copy = |node: &str| (segment, node.parse().expect("a name"));
        let (mut lagging, now, own) = (Lagging::default(), Instant::now(), Lsn(LAG_BYTES));
        assert!(lagging.note(copy("a1"), (own, Lsn(0)), now));
        assert!(!lagging.note(copy("b1"), (own, Lsn::MAX), now));
        assert!(lagging.any(now));
        assert!(!lagging.note(copy("a1"), (own, Lsn(1)), now));
        assert!(!lagging.any(now));
        assert!(lagging.note(copy("a1"), (own, Lsn(0)), now));
        assert!(!lagging.any(now + VALID_FOR));
    }
}
