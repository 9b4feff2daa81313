//! The writer: records in, one batch a group out to the holders of its six places, acknowledgements in, VDL out.
//!
//! On the commit path. A batch is encoded once and shared by its six sends; an acknowledgement costs
//! the sorting of six numbers and amortised constant time. Nothing scans what is outstanding, and nothing
//! visits groups that have not changed (rule V321).
//!
//! A batch is kept until it is quorate *and* was sent to every member, the latter within
//! [`KEPT_BYTES_MAX`] a group and [`KEPT_BYTES_ALL_MAX`] in all: a member that falls behind further is filled by its peers. A batch that
//! is not quorate is never dropped, because nobody else may have it (rule V5).
//!
//! Reading order: this file (API), [`lane`] (one group's batches and members), `applied` (borrowed records), `announce` (empty batches).

mod announce;
mod applied;
mod lane;

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;

use bytes::Bytes;
use quorum::Ledger;
use smallvec::SmallVec;
use types::{Epoch, GroupId, History, Lsn, Members, MembershipEpoch, NodeId, Span, VolumeId};
use wire::{BatchBuilder, Change, Message, PackedBatch, Part, PartMeta, Refusal, SegmentReport};

use crate::rules::{Rules, Sound};
use lane::{Lane, Stamp};

/// Bytes of quorate batches kept for members that have not been sent them, a group.
pub const KEPT_BYTES_MAX: usize = 64 << 20;
/// The same for all groups together. Those that keep any share it equally.
pub const KEPT_BYTES_ALL_MAX: usize = 64 << 20;
/// Bytes of new batches after which the shares are worked out again.
const SHARE_OUT_EVERY: usize = 256 << 10;
/// Bytes at which a batch is closed without waiting for a flush: no more than a node takes in at once where several
/// volumes write, so that none waits long for another's.
pub const BATCH_BYTES_TARGET: usize = 64 << 10;

/// A group as the writer starts with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSetup {
    /// The group.
    pub group: GroupId,
    /// Its member set's generation.
    pub membership: MembershipEpoch,
    /// Its members.
    pub members: Members,
    /// End of the group's last part at or below the durable point.
    pub tail: Lsn,
}

/// What a holder says that it has of its group, durably.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    /// Everything up to here (SCL).
    pub scl: Lsn,
    /// Which copy says so ([`types::Holder::since`]).
    pub since: MembershipEpoch,
    /// Whether it votes and serves.
    pub full: bool,
}

impl From<&SegmentReport> for Held {
    fn from(report: &SegmentReport) -> Held {
        Held { scl: report.scl, since: report.since, full: report.full }
    }
}

/// One record of the engine's log, split by group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Its bytes in the log.
    pub span: Span,
    /// Start of the record before it.
    pub prev: Lsn,
    /// What it means for each group: at least one, in ascending order of groups.
    pub parts: Vec<(GroupId, Vec<Change>, Bytes)>,
}

/// Whether the writer may go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterState {
    /// It may.
    Running,
    /// A newer epoch exists, this one: nothing that is not durable will be. Final.
    Fenced(Epoch),
}

/// The writer of one volume in one epoch.
pub struct Writer<R: Rules = Sound> {
    stamp: Stamp,
    ledger: Ledger,
    /// The last record submitted.
    last: Span,
    /// The group of the run that `last` ends, if the ledger has yet to hear of that (rule V320).
    run: Option<GroupId>,
    /// Groups that may have an open batch.
    open: BTreeSet<GroupId>,
    /// Groups whose tail may differ from what [`Writer::take_tails`] last gave.
    moving: BTreeSet<GroupId>,
    /// Groups with batches above the low-water mark that they were last announced.
    unsettled: BTreeSet<GroupId>,
    /// Groups with batches that they have not been told are durable.
    untold: BTreeSet<GroupId>,
    /// Groups of which a reachable member may be behind.
    lagging: BTreeSet<GroupId>,
    /// Groups that may keep batches, and the bytes of batches closed since their shares were worked out.
    keeping: BTreeSet<GroupId>,
    unshared_bytes: usize,
    /// Groups with a joining member.
    joint: BTreeSet<GroupId>,
    /// Members that may want the history.
    refusing: BTreeSet<(NodeId, GroupId)>,
    lanes: BTreeMap<GroupId, Lane>,
    links: BTreeMap<NodeId, Link>,
    state: WriterState,
    rules: PhantomData<R>,
}

/// A node that holds members of some groups.
#[derive(Default)]
struct Link {
    up: bool,
    groups: BTreeSet<GroupId>,
    /// Those that may have something to send.
    due: BTreeSet<GroupId>,
    /// From where on in `due` the next send is looked for, so that all get their turn.
    turn: u32,
}

impl Writer {
    /// A writer of `epoch` that begins at the durable point `vdl`.
    #[must_use]
    pub fn new(
        volume: VolumeId,
        epoch: Epoch,
        groups: Vec<GroupSetup>,
        vdl: Span,
        watermark: u64,
    ) -> Writer {
        Writer::new_under(volume, epoch, groups, vdl, watermark)
    }
}

impl<R: Rules> Writer<R> {
    /// [`Writer::new`] under other rules.
    #[must_use]
    pub fn new_under(
        volume: VolumeId,
        epoch: Epoch,
        groups: Vec<GroupSetup>,
        vdl: Span,
        watermark: u64,
    ) -> Self {
        let mut writer = Writer {
            stamp: Stamp { volume, epoch, vdl, low_water: Lsn::ZERO, watermark },
            ledger: Ledger::new(vdl),
            last: vdl,
            run: None,
            open: BTreeSet::new(),
            moving: BTreeSet::new(),
            unsettled: BTreeSet::new(),
            untold: BTreeSet::new(),
            lagging: BTreeSet::new(),
            keeping: BTreeSet::new(),
            unshared_bytes: 0,
            joint: BTreeSet::new(),
            refusing: BTreeSet::new(),
            lanes: BTreeMap::new(),
            links: BTreeMap::new(),
            state: WriterState::Running,
            rules: PhantomData,
        };
        groups.into_iter().for_each(|group| writer.add_group(group));
        writer
    }

    /// Adds a group: at the start, or a new one (tail zero) as the volume grows.
    ///
    /// # Panics
    /// When the group exists already.
    pub fn add_group(&mut self, setup: GroupSetup) {
        let group = setup.group;
        self.ledger.add_group(group, setup.tail);
        if setup.tail > Lsn::ZERO {
            self.unsettled.insert(group);
        }
        self.lanes.insert(group, Lane::new(setup));
        self.know_members(group);
        self.wake(group);
    }

    fn know_members(&mut self, group: GroupId) {
        let Some(lane) = self.lanes.get(&group) else { return };
        self.refusing.extend(lane.unadopted().map(|node| (node, group)));
        let members = &lane.setup().members;
        for (_, holder) in members.holders() {
            self.links.entry(holder.node).or_default().groups.insert(group);
        }
        match members.places().iter().any(|place| place.joining.is_some()) {
            true => self.joint.insert(group),
            false => self.joint.remove(&group),
        };
        self.lagging.insert(group);
    }

    /// What is kept for laggards is bounded whatever the number of groups.
    fn share_out(&mut self) {
        self.unshared_bytes = 0;
        self.keeping.retain(|group| self.lanes.get(group).is_some_and(Lane::keeps));
        let share = KEPT_BYTES_MAX.min(KEPT_BYTES_ALL_MAX / self.keeping.len().max(1));
        for group in &self.keeping {
            if let Some(lane) = self.lanes.get_mut(group) {
                lane.set_kept_max(share);
            }
        }
    }

    /// Notes which nodes a group has something for.
    fn wake(&mut self, group: GroupId) {
        for node in self.lanes.get(&group).into_iter().flat_map(Lane::receivers) {
            if let Some(link) = self.links.get_mut(&node) {
                link.due.insert(group);
            }
        }
    }

    /// A group has closed a batch.
    fn closed(&mut self, group: GroupId) {
        self.moving.insert(group);
        self.unsettled.insert(group);
        self.untold.insert(group);
        self.keeping.insert(group);
        self.unshared_bytes += self.lanes.get_mut(&group).map_or(0, Lane::take_closed_bytes);
        if self.unshared_bytes >= SHARE_OUT_EVERY {
            self.share_out();
        }
        self.wake(group);
    }

    /// Adds a part of about so many bytes to a group.
    #[inline]
    fn push(&mut self, group: GroupId, bytes: usize, put: impl FnOnce(&mut BatchBuilder)) {
        let lane = self.lanes.get_mut(&group).expect("a part's group is known");
        if !lane.is_open() {
            self.open.insert(group);
        }
        if lane.push(bytes, &self.stamp, put) {
            self.closed(group);
        }
    }

    /// Checks that a record is the next one.
    #[inline]
    fn check_link(&self, span: Span, prev: Lsn) {
        let last = self.last;
        assert_eq!(prev, last.start, "record {span} is not linked to {last}");
        assert!(
            span.start >= last.end && span.end > span.start,
            "record {span} does not follow {last}"
        );
        // Zero links the volume's first record to nothing; a record there would be nothing's namesake.
        assert!(span.start > Lsn::ZERO, "no record starts at zero");
    }

    /// A group's member set has changed; an older one than is known, or another group's, changes
    /// nothing. Returns whether the durable point moved.
    pub fn set_members(
        &mut self,
        group: GroupId,
        membership: MembershipEpoch,
        members: Members,
    ) -> bool {
        let known = self.lanes.get_mut(&group).filter(|_| self.state == WriterState::Running);
        let Some(lane) = known.filter(|lane| lane.setup().membership < membership) else {
            return false;
        };
        for (_, holder) in lane.setup().members.holders() {
            if let Some(link) = self.links.get_mut(&holder.node) {
                link.groups.remove(&group);
            }
            self.refusing.remove(&(holder.node, group));
        }
        let gcl = lane.set_members::<R>(membership, members);
        self.know_members(group);
        self.wake(group);
        gcl.is_some_and(|gcl| self.advance(group, gcl))
    }

    /// The epoch written.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.stamp.epoch
    }

    /// Whether the writer may go on.
    #[must_use]
    pub fn state(&self) -> WriterState {
        self.state
    }

    /// Bytes submitted beyond the durable point. Above [`types::WRITER_LEAD_BYTES_MAX`] the caller
    /// waits before it submits more.
    #[must_use]
    pub fn lead_bytes(&self) -> u64 {
        self.last.end.bytes_since(self.ledger.vdl().end)
    }

    /// The last record submitted.
    #[must_use]
    pub fn submitted(&self) -> Span {
        self.last
    }

    /// Takes the next record of the log, and the engine's watermark with it in force (rule R6), which never
    /// falls: a batch may be closed at any record, and carries what covers all that it holds.
    ///
    /// # Panics
    /// When it does not follow the one before in the volume's chain, or names an unknown group.
    pub fn submit(&mut self, record: Record, watermark: u64) {
        self.stamp.watermark = self.stamp.watermark.max(watermark);
        let Record { span, prev, parts } = record;
        self.check_link(span, prev);
        self.end_run();
        self.last = span;
        self.ledger.record(span, parts.iter().map(|(group, ..)| *group));
        let groups: SmallVec<[GroupId; 4]> = parts.iter().map(|(group, ..)| *group).collect();
        for (group, changes, body) in parts {
            let shared = groups.iter().copied().filter(|other| *other != group).collect();
            let part = Part { meta: PartMeta { span, prev, shared }, changes, body };
            self.push(group, part.bytes_estimate(), |batch| batch.push(&part));
        }
    }

    /// Sets the lowest read point that any instance may still use; it never falls.
    pub fn set_low_water(&mut self, low_water: Lsn) {
        self.stamp.low_water = self.stamp.low_water.max(low_water);
    }

    /// Closes what was submitted into one batch a group, ready to be sent to all six members.
    pub fn flush(&mut self) {
        self.end_run();
        while let Some(group) = self.open.pop_first() {
            if let Some(lane) = self.lanes.get_mut(&group) {
                lane.close(&self.stamp);
            }
            self.closed(group);
        }
    }

    /// Whether the node has said that its copy of a group is being rebuilt.
    #[must_use]
    pub fn is_rebuilt(&self, group: GroupId, node: NodeId) -> bool {
        self.lanes.get(&group).is_some_and(|lane| lane.is_rebuilt(node))
    }

    /// Whether the node has a copy of any group.
    #[must_use]
    pub fn is_holder(&self, node: NodeId) -> bool {
        self.links.get(&node).is_some_and(|link| !link.groups.is_empty())
    }

    /// The node can be reached from now on: what is not durable and it has not acknowledged is sent
    /// again, and what it holds is asked by an announcement. It need not be in any group yet.
    pub fn link_up(&mut self, node: NodeId) {
        let link = self.links.entry(node).or_default();
        link.up = true;
        link.due.extend(&link.groups);
        self.lagging.extend(&link.groups);
        for group in &link.groups {
            if let Some(lane) = self.lanes.get_mut(group) {
                lane.start_over(node);
                if lane.is_adopted(node) {
                    self.refusing.remove(&(node, *group));
                }
            }
        }
    }

    /// The node cannot be reached.
    pub fn link_down(&mut self, node: NodeId) {
        if let Some(link) = self.links.get_mut(&node) {
            link.up = false;
        }
    }

    /// The next encoded batch for a node ([`wire::frame::append_header`] makes it a frame). None
    /// while its link is down, when all was sent, or when the writer is fenced.
    ///
    /// # Panics
    /// When a submitted record was too long for a batch.
    pub fn poll_send(&mut self, node: NodeId) -> Option<Bytes> {
        let plain = PackedBatch::to_plain(self.poll_send_packed(node)?);
        Some(plain.expect("the writer's own batch is well formed"))
    }

    /// As [`Writer::poll_send`], but the batch may be compressed: see
    /// [`wire::frame::append_packed_header`].
    pub fn poll_send_packed(&mut self, node: NodeId) -> Option<Bytes> {
        if self.state != WriterState::Running {
            return None;
        }
        let link = self.links.get_mut(&node).filter(|link| link.up)?;
        while let Some(&group) = link.due.range(GroupId(link.turn)..).next().or(link.due.first()) {
            let lane = self.lanes.get_mut(&group);
            if let Some(bytes) = lane.and_then(|lane| lane.poll_send(node, &self.stamp)) {
                link.turn = group.0.wrapping_add(1);
                return Some(bytes);
            }
            link.due.remove(&group);
        }
        None
    }

    /// A member reports (by `Ack`, or by `Report` after `Adopt`) what it holds of its group.
    /// Returns whether the durable point moved.
    pub fn on_ack(&mut self, node: NodeId, group: GroupId, epoch: Epoch, held: Held) -> bool {
        if epoch != self.stamp.epoch || self.state != WriterState::Running {
            return false;
        }
        let Some(lane) = self.lanes.get_mut(&group) else { return false };
        let was_adopted = lane.is_adopted(node);
        let gcl = lane.on_ack::<R>(node, held);
        if !lane.is_adopted(node) {
            self.refusing.insert((node, group));
        } else if !was_adopted {
            self.refusing.remove(&(node, group));
        }
        if !was_adopted {
            self.wake(group);
        }
        if !was_adopted || !held.full {
            self.lagging.insert(group);
        }
        gcl.is_some_and(|gcl| self.advance(group, gcl))
    }

    fn advance(&mut self, group: GroupId, gcl: Lsn) -> bool {
        self.end_run();
        let moved = self.ledger.advance(group, gcl);
        if moved {
            self.stamp.vdl = self.ledger.vdl();
        }
        moved
    }

    /// A member refused a batch. A refusal by a newer epoch is final; any other stops the sends to
    /// this member until it has reported ([`Writer::to_adopt`]).
    pub fn on_refused(&mut self, node: NodeId, group: GroupId, refusal: &Refusal) -> WriterState {
        let own = self.stamp.epoch;
        match refusal {
            Refusal::Fenced { asked, current } if *asked == own && *current > own => {
                self.state = WriterState::Fenced(*current);
            }
            // Of another epoch, late: not about what is sent now.
            Refusal::Fenced { .. } => {}
            Refusal::NotAdopted { epoch } if *epoch != own => {}
            Refusal::Hydrating(_) => {
                if let Some(lane) = self.lanes.get_mut(&group) {
                    lane.set_lost(node);
                    self.refusing.insert((node, group));
                }
            }
            _ => {
                if let Some(lane) = self.lanes.get_mut(&group) {
                    lane.set_refuses(node);
                    self.refusing.insert((node, group));
                }
            }
        }
        self.state
    }

    /// Members on reachable nodes that must be sent [`Writer::adopt_message`], now and again until
    /// they have reported.
    pub fn to_adopt(&self) -> impl Iterator<Item = (NodeId, GroupId)> {
        self.refusing.iter().copied().filter(|(node, group)| {
            self.links.get(node).is_some_and(|link| link.up)
                && self.lanes.get(group).is_some_and(|lane| !lane.is_adopted(*node))
        })
    }

    /// What makes a member accept this writer: `history` is [`crate::Opened::history`].
    #[must_use]
    pub fn adopt_message(&self, group: GroupId, history: &History) -> Option<Message> {
        let lane = self.lanes.get(&group)?;
        Some(Message::Adopt {
            segment: self.stamp.segment(group),
            history: history.clone(),
            vdl: self.ledger.vdl(),
            until: self.ledger.tail(group),
            peer: lane.most_complete(),
        })
    }

    /// The volume durable point: the last record of which, and of all before it, every part is
    /// quorate.
    #[must_use]
    pub fn vdl(&self) -> Span {
        self.ledger.vdl()
    }

    /// The volume complete LSN.
    #[must_use]
    pub fn vcl(&self) -> Lsn {
        self.ledger.vcl()
    }

    /// The group complete LSN: a write quorum of members have reached it.
    #[must_use]
    pub fn gcl(&self, group: GroupId) -> Lsn {
        self.ledger.gcl(group)
    }

    /// How far a member is known to hold its group.
    #[must_use]
    pub fn scl(&self, group: GroupId, node: NodeId) -> Lsn {
        self.lanes.get(&group).map_or(Lsn::ZERO, |lane| lane.scl(node))
    }

    /// End of the group's last part at or below `read_point`: exact for the VDL and above, never too
    /// low below it. (Above it, only the ends of runs count: rule V320.)
    #[must_use]
    pub fn group_tail_at(&self, group: GroupId, read_point: Lsn) -> Lsn {
        self.ledger.tail_at(group, read_point)
    }

    /// Gives the groups whose last part at or below the VDL may be another than at the last call, each with that part's end.
    #[doc(hidden)]
    pub fn take_tails(&mut self, mut take: impl FnMut(GroupId, Lsn)) {
        self.moving.retain(|group| {
            take(*group, self.ledger.tail(*group));
            self.ledger.tail(*group) < self.ledger.last_part(*group) || self.run == Some(*group)
        });
    }

    /// Members known to hold the group up to `complete_to`.
    pub fn readers(&self, group: GroupId, complete_to: Lsn) -> impl Iterator<Item = NodeId> {
        self.lanes.get(&group).into_iter().flat_map(move |lane| lane.readers(complete_to))
    }

    /// Joining holders that have all of their group: whom the control plane may give the place to, in
    /// this epoch and out of this member set (rule V16).
    pub fn filled(&self) -> impl Iterator<Item = (GroupId, MembershipEpoch, NodeId)> {
        self.joint.iter().filter_map(|group| self.lanes.get(group)).flat_map(|lane| {
            lane.filled().map(|node| (lane.setup().group, lane.setup().membership, node))
        })
    }

    /// One group and its members.
    #[doc(hidden)]
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<&GroupSetup> {
        self.lanes.get(&group).map(Lane::setup)
    }

    /// The reachable nodes that [`Writer::poll_send`] may have something for.
    #[doc(hidden)]
    pub fn receivers(&self) -> impl Iterator<Item = NodeId> {
        let due = self.links.iter().filter(|(_, link)| link.up && !link.due.is_empty());
        due.map(|(node, _)| *node)
    }

    /// The groups and their members.
    pub fn groups(&self) -> impl Iterator<Item = &GroupSetup> {
        self.lanes.values().map(Lane::setup)
    }

    /// Checks the writer against itself; for tests and the simulator.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub fn invariants(&self) {
        self.ledger.invariants();
        assert_eq!(self.stamp.vdl, self.ledger.vdl());
        for (group, lane) in &self.lanes {
            let last_part = if self.run == Some(*group) {
                self.last.end
            } else {
                self.ledger.last_part(*group)
            };
            lane.invariants(self.ledger.gcl(*group), last_part);
            assert!(!lane.is_open() || self.open.contains(group));
            assert!(!lane.has_settled(&self.stamp) || self.unsettled.contains(group));
            assert!(!lane.keeps() || self.keeping.contains(group));
            assert!(lane.unadopted().all(|node| self.refusing.contains(&(node, *group))));
            assert!(lane.receivers().all(|node| self.links[&node].due.contains(group)));
        }
    }
}
