//! Borrowed records that are only applied to pages, as most are. They are encoded straight into their groups' batches.
//!
//! Consecutive records that lie in the same batch and in no other become durable together. So the ledger hears only of the
//! last of such a *run* (rule V320).

use smallvec::SmallVec;
use types::{GroupId, Lsn, PageKey, Span};
use wire::AppliedPart;

use super::Writer;
use crate::rules::Rules;

impl<R: Rules> Writer<R> {
    /// [`Writer::submit`] for a record that is applied to each of `keys`, which lie in the `groups` at the same index.
    ///
    /// # Panics
    /// As [`Writer::submit`], and when there is no key.
    #[doc(hidden)]
    #[inline]
    pub fn submit_applied(
        &mut self,
        (span, prev): (Span, Lsn),
        (groups, keys): (&[GroupId], &[PageKey]),
        body: &[u8],
        watermark: u64,
    ) {
        self.check_link(span, prev);
        self.stamp.watermark = self.stamp.watermark.max(watermark);
        let part = AppliedPart { span, prev, shared: &[], keys, body };
        let (&group, others) = groups.split_first().expect("a record has a part");
        if others.iter().any(|other| *other != group) {
            return self.submit_shared(part, groups);
        }
        let bytes = part.bytes_estimate();
        if self.run == Some(group)
            && let Some(lane) = self.lanes.get_mut(&group).filter(|lane| lane.continues_with(bytes))
        {
            self.last = span;
            return lane.room_for(bytes).push_applied(&part);
        }
        self.begin_run(group, &part);
    }

    fn begin_run(&mut self, group: GroupId, part: &AppliedPart<'_>) {
        self.end_run();
        (self.last, self.run) = (part.span, Some(group));
        self.push(group, part.bytes_estimate(), |batch| batch.push_applied(part));
    }

    pub(super) fn end_run(&mut self) {
        if let Some(group) = self.run.take() {
            self.ledger.record(self.last, [group]);
        }
    }

    /// `whole` has the keys of all groups.
    fn submit_shared(&mut self, whole: AppliedPart<'_>, groups: &[GroupId]) {
        let mut ascending: SmallVec<[GroupId; 8]> = SmallVec::from_slice(groups);
        ascending.sort_unstable();
        ascending.dedup();
        self.end_run();
        self.last = whole.span;
        self.ledger.record(whole.span, ascending.iter().copied());
        for &group in &ascending {
            let shared: SmallVec<[GroupId; 8]> =
                ascending.iter().copied().filter(|other| *other != group).collect();
            let own = groups.iter().zip(whole.keys).filter(|(of, _)| **of == group);
            let keys: SmallVec<[PageKey; 8]> = own.map(|(_, key)| *key).collect();
            let part = AppliedPart { shared: &shared, keys: &keys, ..whole };
            self.push(group, part.bytes_estimate(), |batch| batch.push_applied(&part));
        }
    }
}
