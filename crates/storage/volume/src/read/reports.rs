//! Chooses a group's complete members from their reports (rule D52). Pure.
//!
//! Four of a group's six members have everything durable, and follow a history that includes it. Any three members
//! that follow one history include one of those four, so their history includes it too. Of `n` such members, at least
//! `n - 2` are complete. SCLs under different histories are never compared: the older may cover truncated parts.

use std::collections::BTreeMap;
use std::time::Instant;

use registry::Member;
use types::{Epoch, History, Lsn, NodeId, Span};
use wire::SegmentReport;

/// How far the members of a group are.
#[derive(Clone, Debug, Default)]
pub struct Standing {
    /// Good for positions up to here.
    pub through: Lsn,
    /// Who holds the group's parts to here has all at or below `through`.
    pub complete_to: Lsn,
    /// Those who do.
    pub readers: Vec<NodeId>,
    /// The history that they follow.
    pub history: History,
    /// The highest durable point that they were told.
    pub durable: Lsn,
    /// The record that ends at `durable`.
    pub durable_record: Span,
    /// The highest watermark that they were told, which covers every record up to `durable`.
    pub watermark: u64,
    pub(super) found: Option<Instant>,
}

/// The reports of one group's present members, each added at most once.
#[derive(Debug, Default)]
pub struct Reports(BTreeMap<Epoch, Vec<(NodeId, SegmentReport)>>);

impl Reports {
    /// Adds a member's report, unless it is of another copy than the member's: its node may have left and come back.
    pub fn add(&mut self, member: &Member, report: SegmentReport) {
        if report.since.0 == member.since {
            self.add_node(member.node, report);
        }
    }

    /// Adds a node's report, unless its copy is being rebuilt.
    pub(super) fn add_node(&mut self, node: NodeId, report: SegmentReport) {
        if report.full {
            self.0.entry(report.history.last_epoch()).or_default().push((node, report));
        }
    }

    /// The largest number of members that follow one history.
    #[must_use]
    pub fn agreeing(&self) -> usize {
        self.0.values().map(Vec::len).max().unwrap_or(0)
    }

    /// The members that have everything that was durable before they were asked, in the order of their reports.
    /// `None` while too few follow one history. `through` is left at zero: only the caller knows what was durable.
    #[must_use]
    pub fn standing(&self) -> Option<Standing> {
        self.0.values().rev().find_map(|agreeing| standing_of(agreeing))
    }

    /// The same for a caller whose list of members may be old. Three of those can follow a history that a newer one has
    /// ended, so only the newest that any member reports counts. Fails with the number of members that follow it.
    pub(super) fn newest_standing(&self) -> Result<Standing, usize> {
        let newest = self.0.values().next_back().map_or(&[][..], Vec::as_slice);
        standing_of(newest).ok_or(newest.len())
    }
}

fn standing_of(agreeing: &[(NodeId, SegmentReport)]) -> Option<Standing> {
    let reports = || agreeing.iter().map(|(_, report)| report);
    let complete_to = quorum::durable_bound(reports().map(|report| report.scl))?;
    let readers = agreeing.iter().filter(|(_, report)| report.scl >= complete_to);
    let durable_record = reports().map(|report| report.vdl).max_by_key(|vdl| vdl.end)?;
    Some(Standing {
        complete_to,
        readers: readers.map(|(node, _)| *node).collect(),
        history: reports().next()?.history.clone(),
        durable: durable_record.end,
        durable_record,
        watermark: reports().map(|report| report.watermark).max()?,
        ..Standing::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::fixtures::{node, report};

    /// The position, and how many members have reached it. Every member has had its slot since the group began.
    fn found(answers: &[SegmentReport]) -> Option<(u64, usize)> {
        let mut reports = Reports::default();
        for (number, report) in answers.iter().enumerate() {
            let member = Member {
                node: node(number),
                az: "a".parse().expect("a zone"),
                address: String::new(),
                incarnation: types::Incarnation::default(),
                since: registry::first_members(),
            };
            reports.add(&member, report.clone());
        }
        reports.standing().map(|standing| (standing.complete_to.0, standing.readers.len()))
    }

    #[test]
    fn what_four_of_six_hold_is_held_by_all_but_two_of_those_who_answer() {
        let held = [90, 70, 80, 50, 60, 40].map(|scl| report(1, scl));
        assert_eq!(found(&held), Some((60, 4)));
        assert_eq!(found(&held[..4]), Some((80, 2)));
        assert_eq!(found(&held[..3]), Some((90, 1)));
        assert_eq!(found(&held[..2]), None);
    }

    #[test]
    fn members_of_an_older_history_or_being_rebuilt_do_not_count() {
        // The first two hold parts that the newer history has truncated.
        let mut held = vec![report(1, 900), report(1, 900), report(2, 50), report(2, 50)];
        assert_eq!(found(&held), None);
        held.push(report(2, 40));
        assert_eq!(found(&held), Some((50, 2)));
        held[4].full = false;
        assert_eq!(found(&held), None);
    }

    #[test]
    fn another_copy_on_a_members_node_does_not_count() {
        let mut held = [90, 70, 80].map(|scl| report(1, scl));
        held[1].since = types::MembershipEpoch(4);
        assert_eq!(found(&held), None);
    }

    #[test]
    fn a_reader_with_an_old_list_of_members_waits_for_the_newest_history() {
        let mut reports = Reports::default();
        for (number, epoch) in [2, 2, 1, 1, 1].into_iter().enumerate() {
            reports.add_node(node(number), report(epoch, 50));
        }
        assert_eq!(reports.newest_standing().err(), Some(2));
        reports.add_node(node(5), report(2, 50));
        assert_eq!(reports.newest_standing().expect("three agree").readers.len(), 3);
    }

    #[test]
    fn a_newer_history_counts_once_three_members_follow_it() {
        // With three members under the older one, nothing is durable in the newer one yet.
        let mut held =
            vec![report(2, 50), report(2, 50), report(1, 70), report(1, 60), report(1, 60)];
        assert_eq!(found(&held), Some((70, 1)));
        held.push(report(2, 50));
        assert_eq!(found(&held), Some((50, 3)));
    }
}
