//! Who handles which message that reaches the log loop.
//!
//! | message | goes to |
//! |---|---|
//! | `Append`, `AppendPacked`, `Seal`, `Adopt`, `AskReport`, `AskTail`, `Pull` | the segment |
//! | `Gossip`, and answers on a line we opened | `gossip` |
//! | pages, versions, scans, files | a reader loop; the whole line when it begins with one |
//! | `CreateSegment`, `DropSegment`, `ListSegments`, `AskInventory`, `DescribeVolume` | here |
//! | `PauseFlushes`, `SeedClone`, `SeedImage`, `AskFileUse` | `seed` |

use std::time::{Duration, Instant};

use protocol::{Input, Segment};
use registry::{Member, SegmentPlace};
use types::{Epoch, GroupId, Holder, MembershipEpoch, SegmentId, VolumeId};
use wire::{Message, Peer, Refusal, SegmentSpec};

use crate::log::event_loop::LogLoop;
use crate::log::held::Held;
use crate::metadata;
use crate::net::channels::{LOG_LOOP, Mail};
use crate::read::handlers;
use crate::requester::{ConnectionId, Requester};

/// The share of a turn in which assigned segments are created.
const HOLD_ASSIGNED_FOR: Duration = Duration::from_millis(5);

impl LogLoop {
    /// Handles what one line said in this turn.
    pub(crate) fn take_all(&mut self, line: ConnectionId, messages: Vec<(u64, Message)>) {
        if let Some(peer) = self.peers.of_line(line) {
            for (request, message) in messages {
                self.take_answer(peer, request, message);
            }
            return;
        }
        let messages: Vec<_> = messages
            .into_iter()
            .map(|(request, message)| (request, self.gossip_as_pull(line, message)))
            .collect();
        let reads = messages.first().is_some_and(|(_, message)| handlers::is_read(message));
        if reads && !self.log_lines.contains(&line) {
            return self.hand_over(line, messages);
        }
        self.log_lines.insert(line);
        for (request, message) in messages {
            self.take(Requester { at: LOG_LOOP, line, request }, message);
        }
    }

    /// Gives a line that begins with a read to a reader loop, for good.
    fn hand_over(&mut self, line: ConnectionId, messages: Vec<(u64, Message)>) {
        let Some(connection) = self.lines.remove(line) else { return };
        self.shared.metrics.connections.dec();
        let connection = Box::new(connection);
        let mail = Mail::Handover { line, connection, messages };
        if !self.post.post(self.reader_of(line), mail) {
            tracing::warn!(line, "closed a read connection: read queue is full");
        }
    }

    /// Handles one request.
    pub(crate) fn take(&mut self, from: Requester, message: Message) {
        if matches!(message, Message::AskManifest { .. } | Message::AskFile { .. }) {
            let own = "files are read on a connection that begins with AskManifest".to_owned();
            return self.refuse(from, Refusal::Malformed(own));
        }
        if handlers::is_read(&message) {
            if !self.post.post(self.reader_of(from.line), Mail::Ask { from, message }) {
                let busy = "read queue is full; try another node".to_owned();
                self.refuse(from, Refusal::Malformed(busy));
            }
            return;
        }
        match message {
            Message::CreateSegment(spec) => self.create(from, spec),
            Message::DropSegment { segment, membership } => {
                self.drop_segment(from, segment, membership);
            }
            Message::ListSegments => {
                let segments = self.segments.iter();
                let reports = segments.map(|(id, held)| (*id, held.segment.report())).collect();
                self.answer(from, &Message::Segments(reports));
            }
            Message::AskInventory => {
                let copies = self.segments.iter().map(|(id, held)| {
                    metadata::copy_of(*id, &held.segment.report(), Some(&held.spec))
                });
                match self.shared.metadata.inventory(copies.collect()) {
                    Ok(json) => self.answer(from, &Message::Inventory(json.into())),
                    Err(error) => self.refuse(from, Refusal::Malformed(error.to_string())),
                }
            }
            Message::DescribeVolume(json) => match self.shared.metadata.describe(&json) {
                Ok(()) => self.answer(from, &Message::Done),
                Err(error) => self.refuse(from, Refusal::Malformed(format!("{error:#}"))),
            },
            Message::PauseFlushes { .. }
            | Message::SeedClone { .. }
            | Message::SeedImage { .. }
            | Message::AskFileUse { .. } => self.take_seeding(from, message),
            other => self.take_for_segment(from, other),
        }
    }

    fn take_for_segment(&mut self, from: Requester, message: Message) {
        let late = matches!(message, Message::Adopt { .. });
        let number = self.asks.number(from, late);
        let input = match message {
            Message::Append(batch) => {
                let bytes = batch.parts.iter().map(|part| part.body.len()).sum();
                self.note_parts(&batch.header, bytes_of(&batch));
                self.note_batch(from, &batch.header, bytes);
                (batch.header.segment, Input::Append { from: number, batch })
            }
            Message::AppendPacked(batch) => {
                self.note_parts(batch.header(), batch.parts().bytes().len());
                self.note_batch(from, batch.header(), batch.body_bytes());
                let id = batch.header().segment;
                return match self.segments.contains_key(&id) {
                    true => self.append_packed(number, batch),
                    false => self.refuse(from, self.why_not_held(id)),
                };
            }
            Message::Seal { segment, epoch } => {
                self.hear(from, segment, Some(epoch));
                (segment, Input::Seal { from: number, epoch })
            }
            Message::Adopt { segment, history, vdl, until, peer } => {
                let needs_gossip = |held: &Held| held.segment.may_serve(until).is_err();
                if self.segments.get(&segment).is_some_and(needs_gossip) {
                    self.pace.hurry(segment, Instant::now());
                }
                (segment, Input::Adopt { from: number, history, vdl, until, peer })
            }
            Message::AskReport { segment } => {
                self.hear(from, segment, None);
                (segment, Input::AskReport { from: number })
            }
            Message::AskTail { segment, epoch, history, after } => {
                (segment, Input::AskTail { from: number, epoch, history, after })
            }
            Message::Pull { segment, history, after, bytes_max } => {
                let now = Instant::now();
                let is_behind = |held: &Held| !held.is_fed(now) && held.lacks(&history, after);
                if self.segments.get(&segment).is_some_and(is_behind) {
                    self.pace.wake(segment, now);
                }
                (segment, Input::Pull { from: number, history, after, bytes_max })
            }
            other => {
                let what = format!("message kind {} is not a request to a node", other.kind());
                return self.refuse(from, Refusal::Malformed(what));
            }
        };
        if self.segments.contains_key(&input.0) {
            self.inputs.push_back(input);
        } else {
            self.refuse(from, self.why_not_held(input.0));
        }
    }

    fn note_parts(&mut self, header: &wire::BatchHeader, bytes: usize) {
        self.throttle.note(bytes);
        self.pacing.note(header.segment.volume, bytes, Instant::now());
    }

    /// Counts a batch with so many bytes of records, and stops reading from its writer if the node is behind.
    fn note_batch(&mut self, from: Requester, header: &wire::BatchHeader, bytes: usize) {
        self.shared.metrics.batches.inc();
        self.shared.metrics.batch_bytes.inc_by(bytes as u64);
        if let Some(held) = self.segments.get_mut(&header.segment) {
            let now = Instant::now();
            if header.last > header.base {
                match held.is_full {
                    true => self.pace.note_written(header.segment, bytes, now),
                    false => self.pace.wake(header.segment, now),
                }
                self.shared.heat.note(header.segment, bytes);
            }
            if held.note_sent(header) {
                self.shared.store.note_commit();
            }
            self.turns.note(header.segment.volume, now);
        }
        self.hear(from, header.segment, Some(header.epoch));
        if self.unwritten.is_heavy() || self.throttle.stops_writers() {
            self.lines.pause(from.line);
        }
    }

    /// Notes that a writer lives.
    fn hear(&self, from: Requester, segment: SegmentId, epoch: Option<Epoch>) {
        let (writers, now) = (&self.shared.writers, Instant::now());
        match epoch {
            _ if from.at != LOG_LOOP => {}
            Some(epoch) => writers.spoke(from.line, segment.volume, epoch, now),
            None => writers.asked(from.line, segment.volume, now),
        }
    }

    fn refuse(&mut self, to: Requester, refusal: Refusal) {
        self.shared.metrics.refusals.inc();
        self.answer(to, &Message::Refused(refusal));
    }

    /// Segments from the control plane: their members' addresses are learnt, and they wait for [`LogLoop::hold_assigned`].
    pub(crate) fn assigned(&mut self, places: &[SegmentPlace]) {
        self.peers.learn_places(places);
        self.to_hold.extend(places.iter().map(spec_of).map(|spec| (spec.segment, spec)));
    }

    /// Creates some of the missing ones. Each takes a few syncs, and commits wait meanwhile.
    pub(super) fn hold_assigned(&mut self) {
        let (begun, mut refused) = (Instant::now(), None);
        while begun.elapsed() < HOLD_ASSIGNED_FOR
            && let Some((_, spec)) = self.to_hold.pop_first()
        {
            refused = self.hold_as_told(spec).err().or(refused);
        }
        if let Some(refusal) = refused {
            tracing::warn!(%refusal, "cannot create an assigned segment yet; will retry");
            self.shared.assign_again();
        }
    }

    fn create(&mut self, from: Requester, spec: SegmentSpec) {
        match self.hold_as_told(spec) {
            Ok(()) => self.answer(from, &Message::Done),
            Err(refusal) => self.refuse(from, refusal),
        }
    }

    /// Holds the segment from now on. One that is held stays: what it has promised counts, not what an
    /// order repeats. Only a copy whose place was given away, and given back since, is begun anew.
    fn hold_as_told(&mut self, spec: SegmentSpec) -> Result<(), Refusal> {
        let (id, me) = (spec.segment, self.shared.host.welcome.node);
        if self.deleted.contains(&id.volume) {
            return Err(Refusal::Deleted(id.volume)); // a late order
        }
        if spec.members.len() != types::COPIES {
            let count = spec.members.len();
            return Err(Refusal::Malformed(format!(
                "segment {id} has {count} members; expected six"
            )));
        }
        let since = spec.since(me);
        if since == MembershipEpoch(0) {
            return Err(Refusal::Malformed(format!("{me} is not a member of segment {id}")));
        }
        if self.given_away.is_over(id, since) {
            return Err(Refusal::NoSegment(id)); // a late order, too
        }
        if self.seeding.segments.contains(&id) {
            return Ok(());
        }
        let held = self.copy_since(id);
        // One whose manifest was damaged has forgotten since when it is held.
        let same = held.is_some_and(|held| held == since || held == MembershipEpoch(0));
        match held {
            Some(held) if !same && held > since => return Ok(()),
            Some(_) if same => return self.learn_members(spec),
            Some(_) => self.forget(id),
            None => {}
        }
        if self.shared.is_dropping(id) {
            let why = format!("an older copy of segment {id} is still being dropped; retry later");
            return Err(Refusal::Malformed(why));
        }
        let segment = match spec.fresh && since == MembershipEpoch::FIRST {
            true => Segment::fresh(me, spec.clone()),
            false => Segment::blank(me, spec.clone()),
        };
        let added = self.shared.store.add_segment(&spec, segment.state());
        added.map_err(|error| error.refusal(types::Lsn::ZERO))?;
        tracing::info!(segment = %id, fresh = spec.fresh, "segment created");
        self.hold(spec, segment);
        Ok(())
    }

    fn why_not_held(&self, id: SegmentId) -> Refusal {
        match self.deleted.contains(&id.volume) {
            true => Refusal::Deleted(id.volume),
            false => Refusal::NoSegment(id),
        }
    }

    /// A held segment's members are remembered, for a start without the control plane, and told to it.
    fn learn_members(&mut self, spec: SegmentSpec) -> Result<(), Refusal> {
        self.peers.learn(&spec);
        let Some(held) = self.segments.get_mut(&spec.segment) else { return Ok(()) };
        let known = (&held.spec.members, &held.spec.joining) == (&spec.members, &spec.joining);
        if known || spec.membership < held.spec.membership {
            return Ok(());
        }
        let kept = self.shared.store.add_segment(&spec, held.segment.state());
        kept.map_err(|error| error.refusal(types::Lsn::ZERO))?;
        held.spec = spec.clone();
        self.inputs.push_back((spec.segment, Input::Members(spec)));
        Ok(())
    }

    /// Another node has the place, by this member set.
    fn drop_segment(&mut self, from: Requester, id: SegmentId, by: MembershipEpoch) {
        self.given_away.note(id, by);
        if self.copy_since(id).is_some_and(|held| held < by) {
            self.forget(id);
        }
        self.forgetting.entry(id).or_default().push(from);
        self.dropped(id);
    }

    /// Lets go of a segment. Its disk is freed by the background thread, which may be in the middle of a
    /// long write: acknowledgements do not wait for that.
    fn forget(&mut self, id: SegmentId) {
        tracing::info!(segment = %id, "dropping segment: it was moved to another node");
        self.release(id);
        self.shared.drop_later(id);
    }

    /// Whoever ordered that a segment leaves the disk is told once it has.
    pub(crate) fn dropped(&mut self, id: SegmentId) {
        if self.shared.is_dropping(id) {
            return;
        }
        for asker in self.forgetting.remove(&id).unwrap_or_default() {
            self.answer(asker, &Message::Done);
        }
    }

    /// Moves the marks of segments whose volumes have no writer (N26).
    pub(crate) fn raise_low_water(&mut self, marks: Vec<(SegmentId, types::Lsn)>) {
        for (id, mark) in marks {
            if let Some(held) = self.segments.get_mut(&id) {
                held.segment.raise_low_water(mark);
                self.touched.insert(id);
            }
        }
    }

    /// Volumes that the control plane says were deleted: their segments speak no more from here on,
    /// and their disk is freed by a thread that may take its time (N11). Called between turns, when
    /// nothing of theirs waits to be persisted.
    pub(crate) fn drop_deleted(&mut self, volumes: Vec<VolumeId>) {
        for volume in volumes {
            self.deleted.insert(volume);
            self.to_hold.retain(|id, _| id.volume != volume);
            self.given_away.forget(|id| id.volume == volume);
            let held = self.segments.keys().copied().filter(|id| id.volume == volume);
            for id in held.collect::<Vec<_>>() {
                tracing::info!(segment = %id, "dropping segment: its volume was deleted");
                self.release(id);
                self.shared.drop_later(id);
            }
        }
    }
}

pub(super) fn bytes_of(batch: &wire::Batch) -> usize {
    batch.parts.iter().map(wire::Part::bytes_estimate).sum()
}

fn spec_of(place: &SegmentPlace) -> SegmentSpec {
    let peer = |member: &Member| Peer {
        holder: Holder { node: member.node, since: MembershipEpoch(member.since) },
        address: member.address.clone(),
    };
    SegmentSpec {
        segment: SegmentId { volume: place.volume, group: GroupId(place.group) },
        membership: MembershipEpoch(place.membership_epoch),
        members: place.members.iter().map(peer).collect(),
        joining: place.joining.iter().map(|joining| peer(&joining.member)).collect(),
        fresh: place.fresh,
    }
}
