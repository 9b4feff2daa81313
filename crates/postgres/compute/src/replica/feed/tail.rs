//! Polls the volume for its next durable records: decides which group and which member `volume`'s log reader asks.
//!
//! One member of a group is enough, and is kept for as long as it delivers. A member that is behind can delay the log
//! but not shorten it. Groups are asked only while a record is missing, the most recently useful first. Of a large
//! volume only those are asked that have something (`ahead`).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use types::{GroupId, History, Lsn, NodeId};
use volume::read::NodeClients;
use volume::read::log::{Fetched, LogRecord, LogRequest, Tailer};
use wire::Message;

use super::ahead::Ahead;
use super::source::Source;

/// About how much of a group's log is requested at once.
const PULL_BYTES: u32 = 1 << 20;
/// Longest wait for an answer, before another member is asked.
const TIMEOUT: Duration = Duration::from_secs(2);
/// One call asks no further member after this long, so that the standby gets its keepalives.
const READ_WITHIN: Duration = Duration::from_secs(4);
/// How often the watched member is compared with the others.
const COMPARE_EVERY: Duration = Duration::from_secs(1);
/// With more groups than this, the nodes are first asked which have changed.
const FEW_GROUPS: usize = 4;
const CATALOG: GroupId = GroupId(0);

/// See the module's description.
pub(super) struct Tail<'a> {
    source: &'a Source,
    clients: NodeClients,
    tailer: Tailer,
    /// The member of each group that is asked first.
    preferred: BTreeMap<GroupId, NodeId>,
    /// The most recently useful first.
    groups: Vec<GroupId>,
    ahead: Ahead,
    /// Whether the last call returned records.
    has_advanced: bool,
    compared: Instant,
}

impl Tail<'_> {
    /// A reader of the records after the one that ends at `position`.
    pub(super) fn new(source: &Source, position: Lsn) -> Tail<'_> {
        Tail {
            source,
            clients: NodeClients::new(source.party.clone()),
            tailer: Tailer::after(position),
            preferred: BTreeMap::new(),
            groups: Vec::new(),
            ahead: Ahead::default(),
            has_advanced: false,
            compared: Instant::now(),
        }
    }

    /// Asks one member for the durable point.
    pub(super) fn watch(&mut self) {
        let (source, segment) = (self.source, self.source.whereabouts.segment(CATALOG));
        let compare = self.compared.elapsed() > COMPARE_EVERY;
        let others = compare.then(|| source.whereabouts.standing(CATALOG).ok()).flatten();
        if compare {
            self.compared = Instant::now();
        }
        let Some(node) = self.preferred(CATALOG) else { return };
        let Ok(Message::Report { report, .. }) =
            self.ask(CATALOG, node, &Message::AskStanding { segment })
        else {
            return self.rotate(CATALOG, Lsn::ZERO);
        };
        source.learn(&report.history, report.vdl.end);
        if others.is_some_and(|others| others.durable > report.vdl.end) {
            self.rotate(CATALOG, Lsn::ZERO);
        }
    }

    /// The next records that end at or below `durable`; none if they cannot be had now.
    pub(super) fn read(&mut self, history: &History, durable: Lsn) -> Vec<LogRecord> {
        let position = self.tailer.position.end;
        if position >= durable {
            return Vec::new();
        }
        let wanted = self.changed_groups(position).unwrap_or_else(|| self.all_groups());
        self.has_advanced = false;
        let mut is_forgotten = false;
        let deadline = Instant::now() + READ_WITHIN;
        for group in wanted.iter().copied() {
            match self.fetch(group, history, deadline) {
                Ok(Fetched::Batches(batches, _)) => {
                    if self.tailer.take(group, batches, durable)
                        && let Some(at) = self.groups.iter().position(|other| *other == group)
                    {
                        self.groups[..=at].rotate_right(1);
                    }
                }
                Ok(Fetched::Nothing) => {}
                Ok(Fetched::Forgotten) => is_forgotten = true,
                Err(error) => tracing::debug!(%error, "cannot read the log; will retry"),
            }
            let records = std::iter::from_fn(|| self.tailer.release());
            let records: Vec<LogRecord> = records.map(LogRecord::from).collect();
            if !records.is_empty() {
                self.has_advanced = true;
                return records;
            }
            if Instant::now() >= deadline {
                // The next call starts with the other groups, and at this one's next member.
                if let Some(at) = self.groups.iter().position(|other| *other == group) {
                    self.groups[at..].rotate_left(1);
                }
                self.rotate(group, durable);
                return Vec::new();
            }
        }
        // A member is behind, or the record is in a group that the next heartbeat will announce.
        for group in wanted {
            self.rotate(group, durable);
        }
        if is_forgotten {
            let why = format!("the WAL after {position} is no longer available");
            self.source.known().stuck = Some(why);
        }
        Vec::new()
    }

    /// The groups that may have the next record; `None` if each is to be asked.
    fn changed_groups(&mut self, position: Lsn) -> Option<Vec<GroupId>> {
        let whereabouts = &self.source.whereabouts;
        if whereabouts.group_count() <= FEW_GROUPS {
            return None;
        }
        let is_known = self.ahead.after(position).iter().any(|(of, _)| self.tailer.wants(*of));
        if !(self.has_advanced && is_known || self.ahead.ask(&mut self.clients, whereabouts)) {
            return None;
        }
        self.groups.clear();
        let mut wanted = self.ahead.after(position);
        wanted.retain(|(group, _)| self.tailer.wants(*group));
        // After a call that brought nothing, other members get their turn.
        self.preferred.extend(wanted.iter().copied().filter(|_| self.has_advanced));
        Some(wanted.into_iter().map(|(group, _)| group).collect())
    }

    fn all_groups(&mut self) -> Vec<GroupId> {
        let all = self.source.whereabouts.groups();
        self.groups.splice(..0, all.into_iter().skip(self.groups.len()));
        self.groups.iter().copied().filter(|group| self.tailer.wants(*group)).collect()
    }

    /// Asks the group's preferred member for log, and the others if that one fails. The last one asked is kept.
    fn fetch(
        &mut self,
        group: GroupId,
        history: &History,
        deadline: Instant,
    ) -> anyhow::Result<Fetched> {
        let (source, first) = (self.source, self.preferred(group));
        // Ranking may ask every member, so it is done only after a failure.
        let others = std::iter::once_with(|| ranked(source, group, first, Lsn::ZERO)).flatten();
        let others =
            others.filter(|node| Some(*node) != first).take_while(|_| Instant::now() < deadline);
        let members = first.into_iter().chain(others);
        let (segment, after) = (source.whereabouts.segment(group), self.tailer.position.end);
        let request = LogRequest::new(segment, history, after, PULL_BYTES).may_be_idle();
        request.fetch(members, |node, message| {
            self.preferred.insert(group, node);
            self.ask(group, node, message)
        })
    }

    fn ask(&mut self, group: GroupId, node: NodeId, message: &Message) -> anyhow::Result<Message> {
        let members = self.source.whereabouts.members(group);
        let member = members.iter().find(|(member, _)| *member == node);
        let (_, address) = member.context("it is no longer a member")?;
        self.clients.ask(node, address, message, TIMEOUT)
    }

    fn preferred(&mut self, group: GroupId) -> Option<NodeId> {
        if !self.preferred.contains_key(&group) {
            self.rotate(group, Lsn::ZERO);
        }
        self.preferred.get(&group).copied()
    }

    /// Prefers another member, if possible one that answers and is complete up to `durable`.
    fn rotate(&mut self, group: GroupId, durable: Lsn) {
        let current = self.preferred.get(&group).copied();
        if let Some(node) = ranked(self.source, group, current, durable).first() {
            self.preferred.insert(group, *node);
        }
    }
}

/// A group's members in turn after `current`, those that are complete up to `durable` first.
fn ranked(source: &Source, group: GroupId, current: Option<NodeId>, durable: Lsn) -> Vec<NodeId> {
    let complete = source.whereabouts.standing_as_of(group, durable).unwrap_or_default().readers;
    let members = source.whereabouts.members(group);
    let mut members: Vec<NodeId> = members.into_iter().map(|(node, _)| node).collect();
    let current = members.iter().position(|node| Some(*node) == current);
    members.rotate_left(current.map_or(0, |index| index + 1));
    members.sort_by_key(|node| !complete.contains(node));
    members
}
