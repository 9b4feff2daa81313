//! The writer's lease: how long its epoch is known to be current. Pure: instants are arguments.
//!
//! - D35: a writer that nobody has confirmed for two seconds stops answering, readers too: another one may have
//!   written since. The control plane confirms its epoch with every answer, and four of a group's six nodes
//!   do when they acknowledge something. Three would not do: once the places of the other three are given to new
//!   nodes, the next opening needs no more than three of those that this writer knows. The control plane gives the
//!   volume to another only after a longer silence.
//! - D300: the nodes confirm no moment that is more than a second after the last one at which a write quorum of every
//!   group had answered. So the silence of any group shows the control plane that the lease is over.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use types::{Members, NodeId};

/// An epoch that was confirmed lasts so long.
const LEASE: Duration = Duration::from_secs(2);
/// While the writer is connected to no node: the control plane takes one that has hung up on them for dead when it
/// misses two heartbeats (`control` C24), and something else may have closed the connections.
const LEASE_ALONE: Duration = Duration::from_millis(400);
/// How far the first group may confirm an epoch beyond the others, which are looked at only four times a second.
const AHEAD_OF_OTHER_GROUPS: Duration = Duration::from_secs(1);
/// Looks, of four a second, that find no new answer of a quorum: then it is not merely late.
const UNANSWERED_LOOKS: u32 = 6;

/// When a writer's epoch was confirmed last; a new one was not yet.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lease {
    confirmed: Option<Instant>,
    /// Whether the writer is connected to no node.
    pub is_alone: bool,
}

impl Lease {
    /// The epoch was still current at this moment: when the question was sent, not when it was answered.
    pub fn confirm(&mut self, at: Instant) {
        self.confirmed = self.confirmed.max(Some(at));
    }

    /// How long it still lasts.
    #[must_use]
    pub fn left(&self, now: Instant) -> Duration {
        let lasts = if self.is_alone { LEASE_ALONE } else { LEASE };
        let since = |at| now.saturating_duration_since(at);
        self.confirmed.map_or(Duration::ZERO, |at| lasts.saturating_sub(since(at)))
    }

    /// Whether another writer may exist.
    #[must_use]
    pub fn is_over(&self, now: Instant) -> bool {
        self.left(now).is_zero()
    }
}

/// What storage nodes know of the epoch: a node that took something of it was not sealed in a newer one when that
/// was sent, however late its answer comes.
#[derive(Clone, Debug, Default)]
pub struct Witnesses(BTreeMap<NodeId, Instant>);

impl Witnesses {
    /// A node has acknowledged what it was sent at this moment.
    pub fn heard(&mut self, node: NodeId, asked: Instant) {
        let newest = self.0.entry(node).or_insert(asked);
        *newest = asked.max(*newest);
    }

    /// The last moment at which four of a group's places were not sealed: nobody was through with an opening, which
    /// seals three of them at least. Of a joint place both holders must have been heard: an opening may count either,
    /// once the place is the new one's and this writer does not know.
    pub fn confirmed(&self, members: &Members) -> Option<Instant> {
        let heard = quorum::by_slot(members, |node| self.0.get(&node).copied());
        quorum::reached_by_write_quorum(heard).flatten()
    }

    /// A moment that [`Witnesses::confirmed`] reaches for any group on these nodes: no more of them were heard before it
    /// than a group can do without.
    pub(crate) fn confirmed_in_any_group(
        &self,
        nodes: impl Iterator<Item = NodeId>,
    ) -> Option<Instant> {
        let mut heard: Vec<_> = nodes.map(|node| self.0.get(&node).copied()).collect();
        heard.sort_unstable();
        *heard.get(quorum::can_lose(types::COPIES))?
    }
}

/// The moment that the nodes confirm, from the last ones of the first group and of all groups (rule D300).
pub(crate) fn confirmed_by_nodes(first: Option<Instant>, all: Option<Instant>) -> Option<Instant> {
    first.min(all.map(|at| at + AHEAD_OF_OTHER_GROUPS))
}

/// For how long no write quorum has answered. Counted in looks: a driver that was busy has not asked.
#[derive(Clone, Copy, Debug, Default)]
pub struct Silence {
    confirmed: Option<Instant>,
    looks: u32,
}

impl Silence {
    /// Looks at what the nodes have confirmed by now: whether the writer is unanswered (rule D41).
    pub fn lasts(&mut self, confirmed: Option<Instant>) -> bool {
        let looks = if confirmed == self.confirmed { self.looks.saturating_add(1) } else { 0 };
        *self = Silence { confirmed, looks };
        looks >= UNANSWERED_LOOKS
    }
}

#[cfg(test)]
mod tests {
    use types::{Holder, MembershipEpoch};

    use super::*;

    #[test]
    fn a_lease_runs_from_the_newest_confirmation() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let mut lease = Lease::default();
        assert!(lease.is_over(begun), "nobody has confirmed it");
        lease.confirm(begun);
        assert!(!lease.is_over(at(1_999)) && lease.is_over(at(2_000)));
        lease.confirm(at(1_500));
        lease.confirm(at(700)); // an answer that was long on its way
        assert!(!lease.is_over(at(3_499)) && lease.is_over(at(3_500)));
        lease.is_alone = true;
        assert!(!lease.is_over(at(1_899)) && lease.is_over(at(1_900)));
    }

    #[test]
    fn an_acknowledgement_confirms_the_moment_at_which_it_was_asked_for() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let names = ["a1", "a2", "b1", "b2", "c1", "c2"].map(|name| name.parse().expect("valid"));
        let mut witnesses = Witnesses::default();
        let mut lease = Lease::default();
        for (node, asked) in [(0, 900), (1, 800), (1, 500), (2, 950), (3, 700), (4, 100)] {
            witnesses.heard(names[node], at(asked));
        }
        let six = Members::first(names).expect("six nodes");
        assert_eq!(witnesses.confirmed(&six), Some(at(700)));
        lease.confirm(witnesses.confirmed(&six).expect("four"));
        assert!(!lease.is_over(at(2_699)) && lease.is_over(at(2_700)));

        let mut places = *six.places();
        let joining = "b3".parse().expect("valid");
        places[2].joining = Some(Holder { node: joining, since: MembershipEpoch(2) });
        let joint = Members::new(places).expect("seven nodes");
        assert_eq!(witnesses.confirmed(&joint), Some(at(100)), "the place may be b3's by now");
        witnesses.heard(joining, at(600));
        assert_eq!(witnesses.confirmed(&joint), Some(at(600)));
    }

    #[test]
    fn the_first_group_alone_confirms_an_epoch_for_only_a_second() {
        let begun = Instant::now();
        let at = |ms| Some(begun + Duration::from_millis(ms));
        assert_eq!(confirmed_by_nodes(at(900), at(0)), at(900));
        assert_eq!(confirmed_by_nodes(at(9_000), at(0)), at(1_000));
        assert_eq!(confirmed_by_nodes(at(900), None), None);
    }

    #[test]
    fn one_answer_of_a_quorum_ends_a_silence() {
        let mut silence = Silence::default();
        assert_eq!((1..99).find(|_| silence.lasts(None)), Some(UNANSWERED_LOOKS));
        assert!(!silence.lasts(Some(Instant::now())));
    }
}
