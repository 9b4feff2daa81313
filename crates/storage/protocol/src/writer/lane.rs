//! One group of a writer: its batches on their way to the holders of its six places.
//!
//! Batches are numbered; each member has the number of the next one to send. So six sends share one
//! encoding, and a member that is slow or gone costs a number, not a queue.
//!
//! Invariant: a batch that is not quorate is kept.

use std::collections::VecDeque;

use bytes::Bytes;
use types::{
    Epoch, GroupId, Holder, Lsn, Members, MembershipEpoch, NodeId, SegmentId, Span, VolumeId,
};
use wire::{Batch, BatchBuilder, BatchHeader};

use super::{BATCH_BYTES_TARGET, GroupSetup, Held, KEPT_BYTES_MAX};
use crate::rules::Rules;

/// What every batch says beside its parts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    pub volume: VolumeId,
    pub epoch: Epoch,
    pub vdl: Span,
    pub low_water: Lsn,
    pub watermark: u64,
}

impl Stamp {
    pub(super) fn segment(&self, group: GroupId) -> SegmentId {
        SegmentId { volume: self.volume, group }
    }
}

struct Closed {
    last: Lsn,
    vdl: Lsn,
    bytes: Bytes,
}

/// One holder of a place, as the lane sees it.
struct Member {
    holder: Holder,
    /// Whether it votes and serves, as it last said.
    full: Option<bool>,
    /// It is joining, and has not caught up yet. It gets no announcement, so it cannot become full (rule V331).
    is_learning: bool,
    /// What it is known to hold without a gap.
    scl: Lsn,
    /// Number of the next batch to send.
    next: u64,
    /// Highest durable point told.
    told: Lsn,
    /// An announcement is to be sent after the batches.
    announce: bool,
    /// It wants the history before it accepts batches.
    refuses: bool,
}

impl Member {
    /// A holder of which nothing is known, and which is to be asked.
    fn new(holder: Holder, is_learning: bool) -> Member {
        let (full, announce, refuses) = (None, true, false);
        Member {
            holder,
            full,
            is_learning,
            scl: Lsn::ZERO,
            next: 0,
            told: Lsn::ZERO,
            announce,
            refuses,
        }
    }

    fn awaits_announcement(&self) -> bool {
        self.announce && !self.is_learning
    }

    /// Whether it is known that it is not full, and cannot become so.
    fn is_copying(&self) -> bool {
        self.is_learning && self.full == Some(false)
    }

    /// One that is being rebuilt has no other occasion than a question to say that it is full.
    fn lags(&self, base: Lsn) -> bool {
        self.scl < base || self.full == Some(false)
    }
}

fn joins(members: &Members, (place, holder): (usize, Holder)) -> bool {
    members.places()[place].present != holder
}

pub(super) struct Lane {
    setup: GroupSetup,
    /// In the order of the member set's holders.
    members: Vec<Member>,
    gcl: Lsn,
    /// Parts submitted and not in a batch yet, and about how long they are.
    open: BatchBuilder,
    open_bytes: usize,
    /// End of the last part before `open`.
    base: Lsn,
    /// Closed batches, the first with number `first`.
    kept: VecDeque<Closed>,
    kept_bytes: usize,
    /// Bytes of the batches closed since [`Lane::take_closed_bytes`].
    closed_bytes: usize,
    /// Above it, the oldest that are quorate are let go.
    kept_max: usize,
    first: u64,
    /// How much of the group was below the low-water mark at the last call of `announce`.
    settled: Lsn,
    /// The last announcement made, to share its encoding.
    announcement: Option<(Stamp, Lsn, Bytes)>,
}

impl Lane {
    pub(super) fn new(setup: GroupSetup) -> Lane {
        Lane {
            members: setup
                .members
                .holders()
                .map(|of| Member::new(of.1, joins(&setup.members, of)))
                .collect(),
            gcl: setup.tail,
            open: BatchBuilder::new(setup.tail),
            open_bytes: 0,
            base: setup.tail,
            kept: VecDeque::new(),
            kept_bytes: 0,
            closed_bytes: 0,
            kept_max: KEPT_BYTES_MAX,
            first: 0,
            settled: Lsn::ZERO,
            announcement: None,
            setup,
        }
    }

    pub(super) fn set_kept_max(&mut self, bytes: usize) {
        self.kept_max = bytes;
        self.trim();
    }

    pub(super) fn keeps(&self) -> bool {
        !self.kept.is_empty()
    }

    pub(super) fn take_closed_bytes(&mut self) -> usize {
        std::mem::take(&mut self.closed_bytes)
    }

    /// For a group that has gone quiet: a volume has thousands.
    pub(super) fn free_buffers(&mut self) {
        if !self.is_open() {
            self.open = BatchBuilder::new(self.base);
            self.kept.shrink_to_fit();
        }
    }

    /// Whether all closed batches are durable.
    pub(super) fn is_durable(&self, stamp: &Stamp) -> bool {
        self.base <= stamp.vdl.end
    }

    pub(super) fn has_laggard(&self, is_up: impl Fn(NodeId) -> bool) -> bool {
        self.members.iter().any(|member| member.lags(self.base) && is_up(member.holder.node))
    }

    pub(super) fn setup(&self) -> &GroupSetup {
        &self.setup
    }

    /// Another member set is in force: holders that stay keep what is known of them, others are unknown.
    /// The group's GCL when it has moved: without a holder that left, a place may have got further.
    pub(super) fn set_members<R: Rules>(
        &mut self,
        membership: MembershipEpoch,
        members: Members,
    ) -> Option<Lsn> {
        let mut known = std::mem::take(&mut self.members);
        let take = |of @ (_, holder): (usize, Holder)| {
            let stays = known.iter().position(|member| member.holder == holder);
            let mut member =
                stays.map_or_else(|| Member::new(holder, true), |at| known.swap_remove(at));
            member.is_learning &= joins(&members, of);
            member
        };
        self.members = members.holders().map(take).collect();
        (self.setup.membership, self.setup.members) = (membership, members);
        self.measure::<R>()
    }

    fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.holder.node == node)
    }

    fn member_mut(&mut self, node: NodeId) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.holder.node == node)
    }

    fn header(&self, stamp: &Stamp, last: Lsn) -> BatchHeader {
        BatchHeader {
            segment: stamp.segment(self.setup.group),
            epoch: stamp.epoch,
            membership: self.setup.membership,
            base: self.base,
            last,
            vdl: stamp.vdl,
            low_water: stamp.low_water,
            watermark: stamp.watermark,
        }
    }

    /// Whether a part of about so many bytes joins others in the open batch, and leaves it open.
    #[inline]
    pub(super) fn continues_with(&self, bytes: usize) -> bool {
        self.open_bytes > 0 && self.open_bytes + bytes < BATCH_BYTES_TARGET
    }

    /// The open batch, for a part of about so many bytes to be added.
    #[inline]
    pub(super) fn room_for(&mut self, bytes: usize) -> &mut BatchBuilder {
        self.open_bytes += bytes;
        &mut self.open
    }

    /// Adds a part of about so many bytes to the open batch; true if a batch was closed. No batch of several parts is
    /// longer than the target, which is far below what nodes refuse, in bytes, parts and changes alike: a long part goes alone.
    #[inline]
    pub(super) fn push(
        &mut self,
        bytes: usize,
        stamp: &Stamp,
        put: impl FnOnce(&mut BatchBuilder),
    ) -> bool {
        let base = self.base;
        if self.open_bytes + bytes > BATCH_BYTES_TARGET {
            self.close(stamp);
        }
        put(self.room_for(bytes));
        if self.open_bytes >= BATCH_BYTES_TARGET {
            self.close(stamp);
        }
        self.base != base
    }

    pub(super) fn is_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// The members that [`Lane::poll_send`] has something for.
    pub(super) fn receivers(&self) -> impl Iterator<Item = NodeId> {
        let end = self.first + self.kept.len() as u64;
        let is_due = move |member: &&Member| {
            !member.refuses && (member.awaits_announcement() || member.next.max(self.first) < end)
        };
        self.members.iter().filter(is_due).map(|member| member.holder.node)
    }

    pub(super) fn close(&mut self, stamp: &Stamp) {
        if self.open.is_empty() {
            return;
        }
        let last = self.open.last();
        let bytes = self.open.finish(&self.header(stamp, last));
        self.open_bytes = 0;
        self.base = last;
        self.kept_bytes += bytes.len();
        self.closed_bytes += bytes.len();
        self.kept.push_back(Closed { last, vdl: stamp.vdl.end, bytes });
    }

    pub(super) fn has_settled(&self, stamp: &Stamp) -> bool {
        self.settled < stamp.low_water.min(self.base)
    }

    /// True if the low-water mark has passed all closed batches.
    pub(super) fn announce(&mut self, stamp: &Stamp) -> bool {
        let has_settled = self.has_settled(stamp);
        self.settled = stamp.low_water.min(self.base);
        let is_first = self.setup.group == GroupId(0);
        let needed = if is_first { stamp.vdl.end } else { stamp.vdl.end.min(self.base) };
        for member in &mut self.members {
            member.announce |= has_settled || member.told < needed || member.lags(self.base);
        }
        self.settled == self.base
    }

    pub(super) fn ask(&mut self, node: NodeId) {
        if let Some(member) = self.member_mut(node) {
            member.announce = true;
        }
    }

    pub(super) fn is_rebuilt(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.full == Some(false))
    }

    /// Sends again what the node has not acknowledged, as far as it is kept.
    pub(super) fn start_over(&mut self, node: NodeId) {
        let Some(scl) = self.member(node).map(|member| member.scl) else { return };
        let acknowledged = self.kept.partition_point(|batch| batch.last <= scl);
        let next = self.first + acknowledged as u64;
        if let Some(member) = self.member_mut(node) {
            let full = member.full;
            *member = Member { scl, full, next, ..Member::new(member.holder, member.is_learning) };
        }
    }

    pub(super) fn poll_send(&mut self, node: NodeId, stamp: &Stamp) -> Option<Bytes> {
        let first = self.first;
        let member = self.members.iter_mut().find(|member| member.holder.node == node)?;
        if member.refuses {
            return None;
        }
        // First of all a link carries an announcement: a wiped member learns from it what it lacks.
        let next = member.next.max(first);
        let first_of_all = member.awaits_announcement() && member.told == Lsn::ZERO;
        let batch = self.kept.get((next - first) as usize).filter(|_| !first_of_all);
        if let Some(batch) = batch {
            let bytes = batch.bytes.clone();
            member.next = next + 1;
            member.told = member.told.max(batch.vdl);
            self.trim();
            return Some(bytes);
        }
        if member.is_learning || !std::mem::take(&mut member.announce) {
            return None;
        }
        member.told = stamp.vdl.end;
        Some(self.announcement(stamp))
    }

    fn announcement(&mut self, stamp: &Stamp) -> Bytes {
        if let Some((made, base, bytes)) = &self.announcement
            && made == stamp
            && *base == self.base
        {
            return bytes.clone();
        }
        let batch = Batch { header: self.header(stamp, self.base), parts: Vec::new() };
        let bytes = batch.encode();
        self.announcement = Some((*stamp, self.base, bytes.clone()));
        bytes
    }

    /// Notes what a holder has; the group's GCL when it has moved. What another copy of the node's
    /// had, before it left and came back, says nothing.
    pub(super) fn on_ack<R: Rules>(&mut self, node: NodeId, held: Held) -> Option<Lsn> {
        // Nobody holds more than was submitted: what a member claims beyond is not ours to count.
        let scl = held.scl.min(self.open.last());
        let gcl = self.gcl;
        let member = self.member_mut(node)?;
        if R::COPIES_ARE_NAMED && member.holder.since != held.since {
            // It has yet to hear of its new copy: asked by the history until that one answers.
            member.refuses = true;
            return None;
        }
        member.full = Some(held.full);
        let is_copying = member.is_copying();
        if member.is_learning && (held.full || scl >= gcl) {
            (member.is_learning, member.announce) = (false, true);
        }
        if std::mem::take(&mut member.refuses) {
            self.start_over(node);
        }
        let member = self.member_mut(node).filter(|member| member.scl < scl || is_copying)?;
        member.scl = member.scl.max(scl);
        self.measure::<R>()
    }

    /// The group's GCL from what its places hold (rules Q6 and V331), when it has moved.
    fn measure<R: Rules>(&mut self) -> Option<Lsn> {
        let scls = self
            .members
            .iter()
            .map(|member| if member.is_copying() { Lsn::MAX } else { member.scl });
        let places = quorum::by_place(&self.setup.members, scls);
        let gcl = quorum::reached_by(R::WRITE_QUORUM, &places);
        if gcl <= self.gcl {
            return None;
        }
        self.gcl = gcl;
        self.trim();
        Some(gcl)
    }

    /// Lets go of quorate batches that all members were sent, and of the oldest above the limit.
    fn trim(&mut self) {
        let sent = self.members.iter().map(|member| member.next).min().unwrap_or(0);
        while let Some(batch) = self.kept.front() {
            let spare = self.first < sent || self.kept_bytes > self.kept_max;
            if batch.last > self.gcl || !spare {
                break;
            }
            self.kept_bytes -= batch.bytes.len();
            self.first += 1;
            self.kept.pop_front();
        }
    }

    /// The member wants the history before it accepts batches.
    pub(super) fn set_refuses(&mut self, node: NodeId) {
        if let Some(member) = self.member_mut(node) {
            member.refuses = true;
        }
    }

    /// The member was wiped: what it acknowledged is gone. (The GCL stands: it never falls.)
    pub(super) fn set_lost(&mut self, node: NodeId) {
        if let Some(member) = self.member_mut(node) {
            (member.refuses, member.full, member.scl) = (true, Some(false), Lsn::ZERO);
        }
    }

    pub(super) fn is_adopted(&self, node: NodeId) -> bool {
        self.member(node).is_none_or(|member| !member.refuses && !member.is_learning)
    }

    /// The members that are to be sent the history, which also asks how far they are.
    pub(super) fn unadopted(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().map(|member| member.holder.node).filter(|node| !self.is_adopted(*node))
    }

    pub(super) fn scl(&self, node: NodeId) -> Lsn {
        self.member(node).map_or(Lsn::ZERO, |member| member.scl)
    }

    pub(super) fn readers(&self, complete_to: Lsn) -> impl Iterator<Item = NodeId> {
        let complete = self.members.iter().filter(move |member| member.scl >= complete_to);
        complete.map(|member| member.holder.node)
    }

    /// Who is asked for what others lack; among equals each group names another.
    pub(super) fn most_complete(&self) -> NodeId {
        let (turn, count) = (self.setup.group.0 as usize, self.members.len().max(1));
        let place = |at: usize| (at + turn) % count;
        let members = self.members.iter().enumerate();
        let best = members.max_by_key(|(at, member)| (member.scl, member.full, place(*at)));
        best.map_or(self.setup.members.present()[0], |(_, member)| member.holder.node)
    }

    /// Joining holders that could take over: full, and with everything that is quorate.
    pub(super) fn filled(&self) -> impl Iterator<Item = NodeId> {
        let joining = self.setup.members.places().iter().filter_map(|place| place.joining);
        joining.filter_map(|holder| {
            let member = self.member(holder.node)?;
            (member.full == Some(true) && member.scl >= self.gcl).then_some(holder.node)
        })
    }

    pub(super) fn invariants(&self, gcl: Lsn, last_part: Lsn) {
        assert!(self.gcl >= gcl, "the ledger hears of the GCL from here");
        let closed = self.kept.back().map_or(self.base, |batch| batch.last);
        assert_eq!(closed, self.base);
        assert_eq!(self.open.last(), last_part);
        assert_eq!(self.kept_bytes, self.kept.iter().map(|batch| batch.bytes.len()).sum());
        let first = self.kept.front().map_or(self.base, |batch| batch.last);
        assert!(first > self.gcl || self.kept.is_empty() || self.kept_bytes > 0);
    }
}
