//! Reads the volume's records in order, as they become durable.
//!
//! One member of a group is enough. It answers only under the history that it is asked with, and under that history
//! every part up to a durable point is final. A record is taken only where the one before it ends, so a member that
//! is behind can delay the log but not shorten it. Groups are asked only while a record is missing, the most recently
//! useful first, so idle groups cost nothing.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use link::{Client, LinkError};
use pgwal::layout::record_start;
use types::{GroupId, History, Lsn, NodeId, READ_QUORUM};
use volume::LogRecord;
use wire::{Message, Refusal};

use super::Source;
use crate::bootstrap::rebuild::begins;

/// About how much of a group's log is requested at once.
const PULL_BYTES: u32 = 1 << 20;
/// Longest wait for a connection or an answer, before another member is asked.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How often the watched member is compared with the others.
const COMPARE_EVERY: Duration = Duration::from_secs(1);
const CATALOG: GroupId = GroupId(0);

/// See the module's description.
pub(super) struct Tail<'a> {
    source: &'a Source,
    clients: BTreeMap<NodeId, Client>,
    /// The member of each group that is asked.
    asked: BTreeMap<GroupId, NodeId>,
    /// The most recently useful first.
    groups: Vec<GroupId>,
    /// End of the last record returned.
    position: Lsn,
    /// Records read beyond it, by where they begin.
    ahead: BTreeMap<Lsn, LogRecord>,
    /// Each group has been read up to here.
    read_to: BTreeMap<GroupId, Lsn>,
    /// Members that no longer have the log at `position`.
    forgot: BTreeSet<NodeId>,
    compared: Instant,
}

impl Tail<'_> {
    /// A reader of the records after the one that ends at `position`.
    pub(super) fn new(source: &Source, position: Lsn) -> Tail<'_> {
        Tail {
            source,
            clients: BTreeMap::new(),
            asked: BTreeMap::new(),
            groups: Vec::new(),
            position,
            ahead: BTreeMap::new(),
            read_to: BTreeMap::new(),
            forgot: BTreeSet::new(),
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
        let Ok(Message::Report { report, .. }) =
            self.ask(CATALOG, &Message::AskStanding { segment })
        else {
            return;
        };
        source.learn(&report.history, report.vdl.end);
        if others.is_some_and(|others| others.durable > report.vdl.end) {
            self.choose(CATALOG, Lsn::ZERO);
        }
    }

    /// The next records that end at or below `durable`; none if they cannot be had now.
    pub(super) fn read(&mut self, history: &History, durable: Lsn) -> Vec<LogRecord> {
        if self.position >= durable {
            return Vec::new();
        }
        let all = self.source.whereabouts.groups();
        if all.len() > self.groups.len() {
            let new: Vec<_> = all.into_iter().filter(|of| !self.groups.contains(of)).collect();
            self.groups.splice(..0, new);
        }
        let is_open =
            |group: &GroupId| self.read_to.get(group).is_none_or(|to| *to <= self.position);
        let open: Vec<GroupId> = self.groups.iter().copied().filter(is_open).collect();
        for group in &open {
            if self.pull(*group, history, durable) {
                self.groups.retain(|other| other != group);
                self.groups.insert(0, *group);
            }
            let records = self.release();
            if !records.is_empty() {
                return records;
            }
        }
        // A member is behind, or the record is in a group that the next heartbeat will announce.
        for group in open {
            self.choose(group, durable);
        }
        if self.forgot.len() >= READ_QUORUM {
            let why = format!("the WAL after {} is no longer available", self.position);
            self.source.known().stuck = Some(why);
        }
        Vec::new()
    }

    /// Takes the records that continue the log.
    fn release(&mut self) -> Vec<LogRecord> {
        let mut records = Vec::new();
        let size = self.source.segment_size;
        while let Some(record) = self.ahead.remove(&record_start(self.position, size)) {
            self.position = record.span.end;
            self.forgot.clear();
            records.push(record);
        }
        records
    }

    /// Reads some of a group's log; whether it had anything new.
    fn pull(&mut self, group: GroupId, history: &History, durable: Lsn) -> bool {
        let (segment, after) = (self.source.whereabouts.segment(group), self.position);
        let message =
            Message::Pull { segment, history: history.clone(), after, bytes_max: PULL_BYTES };
        let Ok(Message::Fill { batches, .. }) = self.ask(group, &message) else { return false };
        let (mut to, known) = (after, self.ahead.len());
        for batch in batches {
            if batch.header.base > to {
                break;
            }
            for part in batch.parts {
                let span = part.meta.span;
                if span.end <= to || span.end > durable {
                    continue;
                }
                to = span.end;
                // Otherwise another group has the record's bytes (D1).
                if !part.body.is_empty() {
                    let record = LogRecord { span, prev: part.meta.prev, bytes: part.body };
                    self.ahead.insert(begins(&record), record);
                }
            }
        }
        self.read_to.insert(group, to);
        self.ahead.len() > known
    }

    /// Asks the group's chosen member; after a failure the next request goes to another.
    fn ask(&mut self, group: GroupId, message: &Message) -> anyhow::Result<Message> {
        if !self.asked.contains_key(&group) {
            self.choose(group, Lsn::ZERO);
        }
        let members = self.source.whereabouts.members(group);
        let Some((node, address)) =
            members.iter().find(|(of, _)| self.asked.get(&group) == Some(of))
        else {
            self.asked.remove(&group);
            anyhow::bail!("the members of group {group} have changed");
        };
        let answer = match self.clients.entry(*node) {
            Entry::Occupied(client) => client.into_mut().call(message),
            Entry::Vacant(place) => Client::connect(*node, address, &self.source.party, TIMEOUT)
                .and_then(|client| place.insert(client).call(message)),
        };
        answer.map_err(|error| {
            tracing::debug!(%node, %group, %error, "cannot read the log; trying another member");
            match &error {
                LinkError::Refused { refusal: Refusal::Forgotten { .. }, .. } => {
                    self.forgot.insert(*node);
                }
                _ => drop(self.clients.remove(node)),
            }
            self.choose(group, Lsn::ZERO);
            error.into()
        })
    }

    /// Turns to another member, if possible one that answers and is complete up to `durable`.
    fn choose(&mut self, group: GroupId, durable: Lsn) {
        let whereabouts = &self.source.whereabouts;
        let complete = whereabouts.standing_as_of(group, durable).unwrap_or_default().readers;
        let mut members: Vec<NodeId> = whereabouts.members(group).iter().map(|of| of.0).collect();
        let current = members.iter().position(|node| self.asked.get(&group) == Some(node));
        members.rotate_left(current.map_or(0, |at| at + 1));
        members.retain(|node| !self.forgot.contains(node));
        if let Some(node) = members.iter().find(|node| complete.contains(node)).or(members.first())
        {
            self.asked.insert(group, *node);
        }
    }
}
