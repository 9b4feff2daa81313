//! Finds the groups that have no log after a position, with one request to each node instead of one to each segment.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use link::Party;
use protocol::changes::Mirror;
use types::{GroupId, Lsn, NodeId, VolumeId};
use wire::{Extension, Message};

use super::{NodeClients, Reports};

/// Up to so many groups are asked one by one, which does not wait for a node that hangs.
const FEW_GROUPS: usize = 64;
/// Longest wait for the nodes' answers.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Each group's members and their addresses.
pub type Members = BTreeMap<GroupId, Vec<(NodeId, String)>>;

/// Groups that have no durable parts after `start`. It may lack some: those are to be asked one by one.
#[must_use]
pub fn groups(party: &Party, volume: VolumeId, members: &Members, start: Lsn) -> BTreeSet<GroupId> {
    if members.len() <= FEW_GROUPS {
        return BTreeSet::new();
    }
    let nodes = members.values().flatten().map(|(node, address)| (*node, address.as_str()));
    let request = Mirror::default().request(volume).into();
    let requests = BTreeMap::from_iter(nodes).into_iter().map(|(node, at)| (node, at, &request));
    let requests: Vec<_> = requests.collect();
    let answers = NodeClients::new(party.clone()).ask_all(&requests, TIMEOUT);
    let mirrors = requests.iter().zip(answers).filter_map(|((node, ..), answer)| {
        let (mut mirror, Ok(Message::Chunk(bytes))) = (Mirror::default(), answer) else {
            return None;
        };
        mirror.apply(Extension::decode(bytes).ok()?).map(|_| (*node, mirror))
    });
    idle_by(&mirrors.collect(), members, start)
}

fn idle_by(mirrors: &BTreeMap<NodeId, Mirror>, members: &Members, start: Lsn) -> BTreeSet<GroupId> {
    let is_idle = |group: &GroupId| {
        let mut reports = Reports::default();
        for (node, _) in &members[group] {
            if let Some(report) = mirrors.get(node).and_then(|of| of.reports().get(group)) {
                reports.add_node(*node, report.clone());
            }
        }
        reports.newest_standing().is_ok_and(|standing| standing.complete_to <= start)
    };
    members.keys().copied().filter(is_idle).collect()
}

#[cfg(test)]
mod tests {
    use protocol::changes::Journal;
    use types::SegmentId;

    use super::*;
    use crate::read::fixtures::{node, report};

    /// Whether a group counts as idle after 100, if its first members answer with these epochs and SCLs.
    fn is_idle(answers: &[(u64, u64)]) -> bool {
        let segment = SegmentId { volume: VolumeId(1), group: GroupId(0) };
        let mirror = |(number, (epoch, scl)): (usize, &(u64, u64))| {
            let (mut journal, mut mirror) = (Journal::new(1), Mirror::default());
            journal.note(segment, true);
            let answer = journal.since(segment.volume, 0, 0).answer(|_| Some(report(*epoch, *scl)));
            mirror.apply(answer).expect("an answer");
            (node(number), mirror)
        };
        let members = [(segment.group, (0..6).map(|of| (node(of), String::new())).collect())];
        let mirrors = answers.iter().enumerate().map(mirror).collect();
        !idle_by(&mirrors, &members.into(), Lsn(100)).is_empty()
    }

    #[test]
    fn a_group_is_idle_only_if_three_members_of_its_newest_history_say_so() {
        assert!(is_idle(&[(1, 100), (1, 100), (1, 50)]));
        assert!(!is_idle(&[(1, 100), (1, 100), (1, 101)]));
        assert!(!is_idle(&[(1, 100), (1, 100)]));
        assert!(!is_idle(&[(1, 100), (1, 100), (1, 100), (2, 100)]));
    }
}
