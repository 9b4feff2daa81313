//! What storage gives: the catalog and pages at a read point that a quorum certainly holds.
//!
//! - Q1: the read point is PostgreSQL's own flush position, asked for after its checkpoint: by rule R1
//!   four of six hold everything up to there. It may only move up.
//! - Q2: the members that may answer are chosen (`volume` D52) among those that follow the current epoch,
//!   from reports given *after* the read point was taken.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use link::{Client as Link, Party};
use pgwal::keys::{Fork, Key, Rel};
use quorum::Quorum;
use redo::State;
use registry::VolumeInfo;
use types::unbuildable::Marker;
use types::{ClusterId, Epoch, GroupId, Lsn, NodeId, PageKey, SegmentId};
use volume::read::Reports;
use volume::{ReadAt, Standing};
use wire::{Message, PageAnswer, SegmentReport, Speaker};

use crate::catalog::read::PageReader;
use crate::catalog::{Catalog, file};

/// A node that does not answer by then is not counted.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long too few members of a group are waited for.
const MEMBERS_LIMIT: Duration = Duration::from_secs(5);
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// One page as storage gives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stored {
    /// No version: it reads as zeros.
    Absent,
    /// Its content, and the end of the last record that changed it.
    Page(Lsn, Bytes),
    /// Every member that answered says that it cannot be had, and why.
    Refused(String),
}

/// The catalog's entries: the version and content of each.
pub type Entries = BTreeMap<Key, (Lsn, Bytes)>;

/// See the module's description.
#[derive(Debug)]
pub struct Storage {
    info: VolumeInfo,
    party: Party,
    reader: PageReader,
    read_point: Lsn,
    routes: BTreeMap<GroupId, Standing>,
    /// Requests made: members take turns, so that all copies are looked at.
    turn: usize,
}

impl Storage {
    /// The volume's storage, before anything is read: [`Storage::move_to`] comes next.
    ///
    /// # Errors
    /// When a group lacks a write quorum of members that follow the volume's epoch: the checkpoint
    /// that comes next would wait for it.
    pub fn new(info: VolumeInfo) -> anyhow::Result<Storage> {
        let party = party(info.cluster);
        let members = info.groups.iter().flat_map(|group| &group.members);
        let addresses = members.map(|member| (member.node, member.address.clone())).collect();
        let reader = PageReader::new(party.clone(), addresses);
        let (routes, read_point) = (BTreeMap::new(), Lsn::ZERO);
        let mut storage = Storage { info, party, reader, read_point, routes, turn: 0 };
        storage.routes = storage.routes(Quorum::Write)?;
        Ok(storage)
    }

    /// The read point.
    #[must_use]
    pub fn read_point(&self) -> Lsn {
        self.read_point
    }

    /// Moves the read point up: the nodes keep no versions below the writer's low-water mark.
    ///
    /// # Errors
    /// When a group lacks a read quorum of members that follow the volume's epoch.
    pub fn move_to(&mut self, read_point: Lsn) -> anyhow::Result<()> {
        self.routes = self.routes(Quorum::Read)?;
        self.read_point = self.read_point.max(read_point);
        Ok(())
    }

    /// Who may answer. The members of a group just added follow the epoch once its writer has spoken
    /// to them, so too few are asked again for a while.
    fn routes(&self, needed: Quorum) -> anyhow::Result<BTreeMap<GroupId, Standing>> {
        let begun = Instant::now();
        loop {
            match routes_of(&self.info, &self.ask_all(), needed) {
                Err(_) if begun.elapsed() < MEMBERS_LIMIT => std::thread::sleep(ASK_AGAIN),
                decided => return decided,
            }
        }
    }

    /// Asks all nodes at once what they hold.
    fn ask_all(&self) -> BTreeMap<NodeId, Vec<(SegmentId, SegmentReport)>> {
        let members = self.info.groups.iter().flat_map(|group| &group.members);
        let nodes: BTreeSet<_> = members.map(|member| (member.node, &member.address)).collect();
        let ask = |node, address: &str| {
            let mut node = Link::connect(node, address, &self.party, NODE_TIMEOUT).ok()?;
            match node.call(&Message::ListSegments).ok()? {
                Message::Segments(segments) => Some(segments),
                _ => None,
            }
        };
        std::thread::scope(|scope| {
            let asked: Vec<_> = nodes
                .into_iter()
                .map(|(node, address)| (node, scope.spawn(move || ask(node, address))))
                .collect();
            let answers = asked.into_iter();
            answers.filter_map(|(node, asked)| Some((node, asked.join().ok().flatten()?))).collect()
        })
    }

    /// The whole catalog: entries with their versions, and the mirror that says where blocks lie.
    ///
    /// # Errors
    /// When no member can serve it, or an entry is damaged.
    pub fn catalog(&mut self) -> anyhow::Result<(Catalog, Entries)> {
        let groups = self.info.groups.iter().map(|group| GroupId(group.id));
        let mut catalog = Catalog::new(self.info.group_bytes, groups);
        let mut entries = BTreeMap::new();
        let (route, segment) = self.route(GroupId(0))?;
        let at = ReadAt {
            segment,
            read_point: self.read_point,
            complete_to: route.complete_to,
            readers: route.readers,
        };
        self.reader.scan_catalog(&at, &mut |key, version, content| {
            catalog.load(key, &content)?;
            // Where blocks lie, the server's counters (see [`Storage::counters`]), and files that
            // nothing changes after the import: no file of the writer's is compared with them.
            let is_own = match key {
                Key::Extent(..) | Key::State => true,
                Key::File(number) => number != file::AUTO_CONF,
                _ => false,
            };
            if !is_own {
                // Files, and so the pieces of a large state, come first.
                let is_prepared = matches!(key, Key::TwoPhase(_));
                let content = if is_prepared { catalog.prepared_state(&content)? } else { content };
                entries.insert(key, (version, content));
            }
            Ok(())
        })?;
        catalog.loaded();
        Ok((catalog, entries))
    }

    /// The server's counters and parameters.
    ///
    /// # Errors
    /// When no member gives them, or they are damaged.
    pub fn counters(&mut self) -> anyhow::Result<State> {
        match self.pages(GroupId(0), vec![Key::State.encode()])?.pop() {
            Some(Stored::Page(_, bytes)) => State::decode(&bytes)
                .map_err(|fault| anyhow::anyhow!("the server's counters in storage: {fault}")),
            Some(Stored::Refused(why)) => {
                bail!("storage does not give the server's counters: {why}")
            }
            Some(Stored::Absent) | None => bail!("storage has none of the server's counters"),
        }
    }

    /// How to read from a group, beginning with another member each time.
    fn route(&mut self, group: GroupId) -> anyhow::Result<(Standing, SegmentId)> {
        let mut route = self.routes.get(&group).context("an unknown group")?.clone();
        self.turn += 1;
        let count = route.readers.len();
        route.readers.rotate_left(self.turn % count.max(1));
        Ok((route, SegmentId { volume: self.info.id, group }))
    }

    /// These blocks of a fork, in their order.
    ///
    /// # Errors
    /// When no member answers at all.
    pub fn blocks(
        &mut self,
        catalog: &Catalog,
        rel: Rel,
        fork: Fork,
        blocks: &[u32],
    ) -> anyhow::Result<Vec<Stored>> {
        let mut found = vec![Stored::Absent; blocks.len()];
        for (group, wanted) in by_group(catalog, rel, fork, blocks) {
            let answers = self.pages(group, wanted.iter().map(|(_, key)| *key).collect())?;
            for ((index, _), answer) in wanted.into_iter().zip(answers) {
                if let Some(place) = found.get_mut(index) {
                    *place = answer;
                }
            }
        }
        Ok(found)
    }

    /// Pages of one group. What one member cannot give is asked of the next.
    fn pages(&mut self, group: GroupId, keys: Vec<PageKey>) -> anyhow::Result<Vec<Stored>> {
        let (route, segment) = self.route(group)?;
        let mut found: Vec<Option<Stored>> = vec![None; keys.len()];
        let mut silent = Vec::new();
        for node in route.readers {
            let missing =
                |found: &Option<Stored>| !matches!(found, Some(Stored::Absent | Stored::Page(..)));
            let wanted: Vec<usize> =
                (0..keys.len()).filter(|index| found.get(*index).is_some_and(missing)).collect();
            if wanted.is_empty() {
                break;
            }
            let asked = wanted.iter().filter_map(|index| keys.get(*index).copied()).collect();
            let answers = match self.ask(node, segment, route.complete_to, asked) {
                Ok(answers) => answers,
                Err(error) => {
                    silent.push(format!("{node}: {error:#}"));
                    continue;
                }
            };
            for (index, answer) in wanted.into_iter().zip(answers) {
                if let Some(place) = found.get_mut(index) {
                    *place = Some(answer);
                }
            }
        }
        let answered = found.into_iter().collect::<Option<Vec<_>>>();
        answered.with_context(|| format!("group {group} cannot be read: {}", silent.join("; ")))
    }

    /// Whether every member of every group may be asked at the read point.
    pub(super) fn can_all_members_answer(&self) -> bool {
        self.routes.values().all(|route| quorum::is_fully_replicated(route.readers.len()))
    }

    /// For each of these blocks, what every member gives that may answer and does.
    pub(super) fn copies(
        &mut self,
        catalog: &Catalog,
        rel: Rel,
        fork: Fork,
        blocks: &[u32],
    ) -> anyhow::Result<Vec<Vec<(NodeId, Stored)>>> {
        let mut found = vec![Vec::new(); blocks.len()];
        for (group, wanted) in by_group(catalog, rel, fork, blocks) {
            let (route, segment) = self.route(group)?;
            for node in route.readers {
                let keys = wanted.iter().map(|(_, key)| *key).collect();
                let Ok(answers) = self.ask(node, segment, route.complete_to, keys) else {
                    // Otherwise every request would wait for it.
                    if let Some(route) = self.routes.get_mut(&group) {
                        route.readers.retain(|reader| *reader != node);
                    }
                    continue;
                };
                for ((index, _), answer) in wanted.iter().zip(answers) {
                    if let Some(copies) = found.get_mut(*index) {
                        copies.push((node, answer));
                    }
                }
            }
        }
        Ok(found)
    }

    /// One member's pages.
    fn ask(
        &mut self,
        node: NodeId,
        segment: SegmentId,
        complete_to: Lsn,
        keys: Vec<PageKey>,
    ) -> anyhow::Result<Vec<Stored>> {
        let read_point = self.read_point;
        let message = Message::ReadPages { segment, read_point, complete_to, keys: keys.clone() };
        let answers = match self.reader.ask_one(node, &message)? {
            Message::Pages(answers) if answers.len() == keys.len() => answers,
            _ => bail!("the answer is not these pages"),
        };
        let stored = |(key, answer): (&PageKey, PageAnswer)| match answer {
            PageAnswer::Absent => Stored::Absent,
            PageAnswer::Page { version, bytes } => match Marker::parse(key, &bytes) {
                Some(Marker { span, reason, .. }) => {
                    Stored::Refused(format!("{node}: it cannot be built (record {span}: {reason})"))
                }
                None => Stored::Page(version, bytes),
            },
            PageAnswer::Failed(refusal) => Stored::Refused(format!("{node}: {refusal}")),
        };
        Ok(keys.iter().zip(answers).map(stored).collect())
    }
}

/// The keys of those of these blocks that lie in a group, each with its index in `blocks`.
fn by_group(
    catalog: &Catalog,
    rel: Rel,
    fork: Fork,
    blocks: &[u32],
) -> BTreeMap<GroupId, Vec<(usize, PageKey)>> {
    let mut groups: BTreeMap<GroupId, Vec<(usize, PageKey)>> = BTreeMap::new();
    for (index, block) in blocks.iter().enumerate() {
        if let Some(group) = catalog.group_of(rel, fork, *block) {
            groups.entry(group).or_default().push((index, Key::Block(rel, fork, *block).encode()));
        }
    }
    groups
}

/// How an operator's command introduces itself.
fn party(cluster: ClusterId) -> Party {
    Party { cluster, from: Speaker::Control, az: None, az_latency: Duration::ZERO }
}

/// Who may answer for each group (rule Q2).
fn routes_of(
    info: &VolumeInfo,
    answers: &BTreeMap<NodeId, Vec<(SegmentId, SegmentReport)>>,
    needed: Quorum,
) -> anyhow::Result<BTreeMap<GroupId, Standing>> {
    let epoch = Epoch(info.epoch);
    let mut routes = BTreeMap::new();
    for group in &info.groups {
        let segment = SegmentId { volume: info.id, group: GroupId(group.id) };
        let mut reports = Reports::default();
        for member in &group.members {
            let segments = answers.get(&member.node).map_or(&[][..], Vec::as_slice);
            if let Some((_, report)) = segments.iter().find(|(id, _)| *id == segment)
                && report.sealed == epoch
                && report.history.last_epoch() == epoch
            {
                reports.add(member, report.clone());
            }
        }
        let Some(standing) = reports.standing().filter(|_| needed.is_met(reports.agreeing()))
        else {
            bail!(
                "only {} of group {}'s six members answer in epoch {epoch}, {needed} are needed; see \
                 `sixfold status`",
                reports.agreeing(),
                group.id
            );
        };
        routes.insert(GroupId(group.id), standing);
    }
    Ok(routes)
}

#[cfg(test)]
mod tests {
    use registry::{GroupInfo, Member};
    use types::{EpochStart, History, MembershipEpoch, Span, Timeline, VolumeId};

    use super::*;

    const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];

    fn node(name: &str) -> NodeId {
        name.parse().expect("a name")
    }

    fn volume() -> VolumeInfo {
        let members = NODES.map(|name| Member {
            node: node(name),
            az: name[..1].parse().expect("a zone"),
            address: String::new(),
            incarnation: types::Incarnation::default(),
            since: registry::first_members(),
        });
        VolumeInfo {
            cluster: ClusterId(1),
            id: VolumeId(2),
            name: "main".to_owned(),
            epoch: 5,
            timeline: 3,
            geometry_epoch: 1,
            group_bytes: 1 << 20,
            limit_bytes: None,
            initialized: true,
            writer: None,
            next_writer: None,
            groups: vec![GroupInfo {
                id: 0,
                membership_epoch: 1,
                members: members.into(),
                joining: Vec::new(),
            }],
        }
    }

    fn report(epoch: u64, scl: u64) -> SegmentReport {
        let entry = EpochStart { epoch: Epoch(epoch), begins: Lsn(8), timeline: Timeline(1) };
        SegmentReport {
            scl: Lsn(scl),
            sealed: Epoch(epoch),
            history: History::default().with(entry),
            vdl: Span::default(),
            low_water: Lsn(0),
            watermark: 0,
            membership: MembershipEpoch(1),
            since: MembershipEpoch(1),
            full: true,
        }
    }

    fn answers(
        told: &[(&str, SegmentReport)],
    ) -> BTreeMap<NodeId, Vec<(SegmentId, SegmentReport)>> {
        let segment = SegmentId { volume: VolumeId(2), group: GroupId(0) };
        told.iter().map(|(name, report)| (node(name), vec![(segment, report.clone())])).collect()
    }

    #[test]
    fn only_members_as_complete_as_the_best_of_three_of_this_epoch_may_answer() {
        // c2 slept through the last opening: what it holds beyond the others may be void.
        let told = [
            ("a1", report(5, 100)),
            ("a2", report(5, 80)),
            ("b1", report(5, 100)),
            ("b2", SegmentReport { full: false, ..report(5, 100) }),
            ("c2", report(4, 900)),
        ];
        let routes = routes_of(&volume(), &answers(&told), Quorum::Read).expect("three answer");
        let route = routes.get(&GroupId(0)).expect("group 0");
        assert_eq!(route.complete_to, Lsn(100));
        assert_eq!(route.readers, [node("a1"), node("b1")]);
    }

    #[test]
    fn a_member_sealed_by_a_newer_writer_does_not_count_towards_a_write_quorum() {
        let mut told = ["a1", "a2", "b1", "b2"].map(|name| (name, report(5, 100)));
        assert!(routes_of(&volume(), &answers(&told), Quorum::Write).is_ok());
        told[3].1.sealed = Epoch(6);
        assert!(routes_of(&volume(), &answers(&told), Quorum::Write).is_err());
        assert!(routes_of(&volume(), &answers(&told), Quorum::Read).is_ok());
    }

    #[test]
    fn fewer_than_three_members_of_this_epoch_prove_nothing() {
        let told = [("a1", report(5, 100)), ("a2", report(5, 100)), ("c2", report(4, 900))];
        let error = routes_of(&volume(), &answers(&told), Quorum::Read)
            .expect_err("two answer")
            .to_string();
        assert!(error.contains("only 2"), "{error}");
    }
}
