//! Which groups of a large volume have log that the replica lacks, by what their nodes say has changed (`protocol` V332).
//! It only saves requests: the log reader sees for itself whether a record is missing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use protocol::changes::Mirror;
use types::{GroupId, Lsn, NodeId};
use volume::read::NodeClients;
use wire::{Extension, Message};

use crate::replica::view::Whereabouts;

/// Longest wait for the nodes' answers.
const TIMEOUT: Duration = Duration::from_secs(1);

/// See the module's description.
#[derive(Default)]
pub(super) struct Ahead {
    /// Three members of every group, one of which has all that is durable; and their addresses.
    asked: BTreeMap<NodeId, String>,
    /// The version of the members that they were chosen from; none after a failure.
    chosen_from: Option<u64>,
    failed: BTreeMap<NodeId, Instant>,
    mirrors: BTreeMap<NodeId, Mirror>,
    /// The highest SCL that was reported of each group lately, and by whom.
    groups: BTreeMap<GroupId, (Lsn, NodeId)>,
}

impl Ahead {
    /// The groups that had parts above `position` when the nodes were last asked, each with a member that has them.
    pub(super) fn after(&mut self, position: Lsn) -> Vec<(GroupId, NodeId)> {
        self.groups.retain(|_, (scl, _)| *scl > position);
        self.groups.iter().map(|(group, (_, node))| (*group, *node)).collect()
    }

    /// Asks the nodes. False if one is of a release that cannot tell.
    pub(super) fn ask(&mut self, clients: &mut NodeClients, whereabouts: &Whereabouts) -> bool {
        self.choose(whereabouts);
        let volume = whereabouts.segment(GroupId(0)).volume;
        let request = |node: &NodeId| self.mirrors.entry(*node).or_default().request(volume).into();
        let messages: Vec<Message> = self.asked.keys().map(request).collect();
        let requests = self.asked.iter().zip(&messages);
        let requests: Vec<_> = requests.map(|((node, at), ask)| (*node, &**at, ask)).collect();
        let mut can_tell = true;
        for (node, answer) in self.asked.keys().zip(clients.ask_all(&requests, TIMEOUT)) {
            let mirror = self.mirrors.entry(*node).or_default();
            let changed = match answer {
                Ok(Message::Chunk(bytes)) => {
                    Extension::decode(bytes).ok().and_then(|of| mirror.apply(of))
                }
                Ok(_) => None,
                Err(_) => {
                    self.failed.insert(*node, Instant::now());
                    self.chosen_from = None;
                    continue;
                }
            };
            can_tell &= changed.is_some();
            for group in changed.unwrap_or_default() {
                let Some(report) = mirror.reports().get(&group) else { continue };
                let highest = self.groups.entry(group).or_insert((report.scl, *node));
                if report.scl > highest.0 {
                    *highest = (report.scl, *node);
                }
            }
        }
        can_tell
    }

    /// Chooses whom to ask, those that have failed last.
    fn choose(&mut self, whereabouts: &Whereabouts) {
        let version = whereabouts.version();
        if self.chosen_from.replace(version) == Some(version) {
            return;
        }
        self.asked.clear();
        for group in whereabouts.groups() {
            let mut members = whereabouts.members(group);
            members.sort_by_key(|(node, _)| {
                (self.failed.get(node).copied(), !self.asked.contains_key(node))
            });
            let needed = (0..).take_while(|asked| !quorum::can_recover(*asked)).count();
            self.asked.extend(members.into_iter().take(needed));
        }
        self.mirrors.retain(|node, _| self.asked.contains_key(node));
    }
}
