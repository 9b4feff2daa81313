//! Which transactions PostgreSQL is known to have finished with, from the snapshots and checkpoints in its log. Hint bits
//! may be set only for those (cache rule C26).
//!
//! A commit record is not enough: until its backend has told the others, new snapshots still take it for running.
//!
//! Pure.

use std::sync::Arc;

use pgwal::effects::{CheckpointKind, RunningXacts};
use pgwal::slru::xid_precedes;
use pgwal::{CheckPoint, Effects, Record};

/// In `xl_running_xacts`, the ids follow two counts, a flag and three ids.
const IDS_AT: usize = 24;

/// One `RUNNING_XACTS` record.
#[derive(Debug)]
struct Snapshot {
    /// Nothing is known of this id and later ones.
    bound: u32,
    /// The transactions and subtransactions that were running, in numerical order.
    running: Vec<u32>,
}

impl Snapshot {
    fn of(record: &[u8], summary: &RunningXacts) -> Snapshot {
        let ids = record.get(IDS_AT..).unwrap_or_default().as_chunks().0;
        let mut running: Vec<u32> = ids.iter().copied().map(u32::from_le_bytes).collect();
        running.sort_unstable();
        // An overflowed snapshot leaves out subtransactions, which are all younger than its oldest id.
        let bound = if summary.overflowed { summary.oldest_running } else { summary.next_xid };
        Snapshot { bound, running }
    }

    fn has_ended(&self, xid: u32) -> bool {
        xid_precedes(xid, self.bound) && self.running.binary_search(&xid).is_err()
    }
}

/// See the module's description.
#[derive(Debug, Clone, Default)]
pub struct Ended {
    latest: Option<Arc<Snapshot>>,
    /// The latest snapshot when the last checkpoint ended, and when the one before it did.
    at_checkpoint: Option<Arc<Snapshot>>,
    before_checkpoint: Option<Arc<Snapshot>>,
    /// The oldest transaction that was running when the last checkpoint began.
    oldest_at_checkpoint: Option<u32>,
}

impl Ended {
    /// What is known after this record, if it adds anything.
    #[inline]
    pub(crate) fn after(&self, record: &Record, effects: &Effects) -> Option<Ended> {
        if let Some(summary) = &effects.running {
            let latest = Some(Arc::new(Snapshot::of(&record.main, summary)));
            return Some(Ended { latest, ..self.clone() });
        }
        (effects.checkpoint == Some(CheckpointKind::Online)).then(|| {
            let oldest = CheckPoint::decode(&record.main).map(|point| point.oldest_active_xid);
            Ended {
                latest: self.latest.clone(),
                at_checkpoint: self.latest.clone(),
                before_checkpoint: self.at_checkpoint.clone(),
                oldest_at_checkpoint: oldest.filter(|xid| *xid != 0),
            }
        })
    }

    /// Whether no new snapshot takes this transaction for running.
    pub(crate) fn contains(&self, xid: u32) -> bool {
        self.latest.as_ref().is_some_and(|snapshot| snapshot.has_ended(xid)) || self.is_settled(xid)
    }

    /// Whether it had ended before a completed checkpoint began. The files in `pg_xact` then have its last status.
    pub(crate) fn is_settled(&self, xid: u32) -> bool {
        self.oldest_at_checkpoint.is_some_and(|oldest| xid_precedes(xid, oldest))
            || self.before_checkpoint.as_ref().is_some_and(|snapshot| snapshot.has_ended(xid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(next_xid: u32, running: &[u32], overflowed: bool) -> Snapshot {
        let ids = running.iter().flat_map(|xid| xid.to_le_bytes());
        let record: Vec<u8> = [0; IDS_AT].into_iter().chain(ids).collect();
        let (oldest_running, count) = (running[0], running.len() as u32);
        let summary =
            RunningXacts { next_xid, oldest_running, latest_completed: 0, count, overflowed };
        Snapshot::of(&record, &summary)
    }

    #[test]
    fn an_old_transaction_hides_later_ones_only_from_an_overflowed_snapshot() {
        let ended = |snapshot: Snapshot| -> Vec<u32> {
            (9..16).filter(|xid| snapshot.has_ended(*xid)).collect()
        };
        assert_eq!(ended(snapshot(15, &[10, 13, 12], false)), [9, 11, 14]);
        assert_eq!(ended(snapshot(15, &[10, 13], true)), [9]);
    }

    #[test]
    fn ids_wrap_round() {
        let snapshot = snapshot(5, &[u32::MAX - 1, 3], false);
        assert!(snapshot.has_ended(u32::MAX) && snapshot.has_ended(4));
        assert!(![u32::MAX - 1, 3, 5].iter().any(|xid| snapshot.has_ended(*xid)));
    }
}
