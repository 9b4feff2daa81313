//! Seeding, as far as the log loop is concerned. It lets go of a blank segment while a worker seeds it, so that the
//! segment neither answers nor starts to copy files from its peers meanwhile.

use std::time::Instant;

use protocol::Segment;
use segstore::{ClonePoint, Seeded};
use types::{COPIES, Epoch, Lsn, MembershipEpoch, SegmentId, VolumeId};
use wire::{Message, Refusal, SegmentSpec};

use crate::log::event_loop::LogLoop;
use crate::requester::Requester;
use crate::seed::worker::{Job, Origin, Seed};

impl LogLoop {
    /// Handles a message of seeding.
    pub(crate) fn take_seeding(&mut self, from: Requester, message: Message) {
        let taken = match message {
            Message::PauseFlushes { volume } => return self.pause_flushes(from, volume),
            Message::AskFileUse { volume } => self.queue(Job::FileUse { from, volume }),
            Message::SeedImage { spec, objects } => self.seed(from, spec, Origin::Image(objects)),
            Message::SeedClone { spec, source, at, epoch, complete_to, watermark } => {
                let source = SegmentId { volume: source, group: spec.group() };
                let point = ClonePoint { at, epoch, watermark };
                let origin = match self.shared.store.limit_flushes(source, at.end) {
                    _ if complete_to == Lsn::ZERO => Ok(Origin::Empty(point)),
                    Ok(limit) => Ok(Origin::Parent { source, limit, point, complete_to }),
                    Err(error) => Err(error.refusal(at.end)),
                };
                self.seeding.pauses.remove(&(from.line, source));
                origin.and_then(|origin| self.seed(from, spec, origin))
            }
            other => {
                Err(Refusal::Malformed(format!("message kind {} is unexpected", other.kind())))
            }
        };
        if let Err(refusal) = taken {
            self.answer(from, &Message::Refused(refusal));
        }
    }

    /// A flush that is under way ends at or below the durable point in the answer.
    fn pause_flushes(&mut self, from: Requester, volume: VolumeId) {
        let mut reports = Vec::new();
        for (id, held) in self.segments.iter().filter(|(id, _)| id.volume == volume) {
            if let Ok(limit) = self.shared.store.limit_flushes(*id, Lsn::ZERO) {
                self.seeding.pauses.insert((from.line, *id), (Instant::now(), limit));
                reports.push((*id, held.segment.report()));
            }
        }
        self.answer(from, &Message::Segments(reports));
    }

    fn queue(&self, job: Job) -> Result<(), Refusal> {
        let busy = |_| Refusal::Malformed("too many segments are being seeded; retry".to_owned());
        self.seeding.jobs.try_send(job).map_err(busy)
    }

    fn seed(&mut self, from: Requester, spec: SegmentSpec, origin: Origin) -> Result<(), Refusal> {
        let (id, since) = (spec.segment, spec.since(self.shared.host.welcome.node));
        if self.deleted.contains(&id.volume) {
            return Err(Refusal::Deleted(id.volume));
        }
        if spec.members.len() != COPIES || since == MembershipEpoch(0) {
            return Err(Refusal::Malformed(format!("this node is not a member of segment {id}")));
        }
        let report = self.segments.get(&id).map(|held| held.segment.report());
        let is_used = report.is_some_and(|report| {
            report.full || report.sealed > Epoch(0) || report.scl > Lsn::ZERO
        });
        let is_leaving = self.given_away.is_over(id, since) || self.shared.is_dropping(id);
        if is_used || is_leaving || self.seeding.segments.contains(&id) {
            return Err(Refusal::Malformed(format!("segment {id} is already in use")));
        }
        self.queue(Job::Seed(Box::new(Seed { from, spec, origin, since: Instant::now() })))?;
        self.seeding.segments.insert(id);
        self.release(id);
        Ok(())
    }

    /// Takes a segment back from the worker. One that could not be seeded is blank, and is rebuilt from its peers.
    pub(crate) fn seeded(
        &mut self,
        to: Requester,
        spec: SegmentSpec,
        outcome: Result<Seeded, Refusal>,
    ) {
        let (id, me) = (spec.segment, self.shared.host.welcome.node);
        self.seeding.segments.remove(&id);
        // Its members may have changed meanwhile, or it may not have been created at all.
        self.shared.assign_again();
        let answer =
            outcome.as_ref().map_or_else(|why| Message::Refused(why.clone()), |_| Message::Done);
        if self.deleted.contains(&id.volume) || self.given_away.is_over(id, spec.since(me)) {
            self.shared.drop_later(id);
            return self.answer(to, &Message::Refused(Refusal::NoSegment(id)));
        }
        match outcome {
            Ok(Seeded { state, flushed }) => {
                tracing::info!(segment = %id, %flushed, "segment seeded");
                self.hold(spec.clone(), Segment::restore(me, spec, state, flushed, []));
            }
            Err(refusal) => {
                tracing::warn!(segment = %id, %refusal, "cannot seed a segment");
                if self.shared.store.spec(id).is_ok() {
                    self.hold(spec.clone(), Segment::blank(me, spec));
                }
            }
        }
        self.answer(to, &answer);
    }
}
