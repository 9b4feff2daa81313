//! Follows and holds a volume's log without the bucket (rule B22): on a node that stands by for the archiver, and on
//! the archiver's own between two generations.

use std::sync::Arc;

use types::{Lsn, Span};

use super::batches::Batches;
use super::coordinator::Coordinator;
use super::hold::Hold;
use super::space::Space;
use super::tuning::{FLUSH_EVERY, Tuning};
use crate::archive::archiver::SURVEY_EVERY;
use crate::archive::tail::{Buffer as _, Tail};
use crate::engine::Engine;
use crate::format::log_table::Point;
use crate::source::{Cluster, Reader};
use crate::time::Time;

/// See the module's description.
pub struct Standby<C> {
    tail: Tail<C, Batches>,
    tuning: Tuning,
    hold: Hold,
    /// Where the held objects begin and end. They get their numbers when a generation takes them.
    from: Lsn,
    sealed: Point,
    /// Where it last began to read. It does not ask again for log that the nodes have dropped.
    begun: Option<Lsn>,
    flushed: Time,
}

impl<C: Cluster> Standby<C> {
    /// A standby that holds nothing yet.
    ///
    /// # Errors
    /// When the control plane does not answer.
    pub fn new(
        cluster: C,
        engine: Engine,
        tuning: Tuning,
        space: Arc<Space>,
    ) -> anyhow::Result<Self> {
        let (now, tail) = (cluster.now(), Tail::new(Reader::new(cluster)?, Batches::new(engine)));
        let (hold, from, sealed) = (Hold::new(space), Lsn::ZERO, Point::default());
        Ok(Standby { tail, tuning, hold, from, sealed, begun: None, flushed: now })
    }

    /// As [`Coordinator::set_received_before`].
    pub fn set_received_before(&mut self, time: Option<Time>) {
        self.tail.received_before = time;
    }

    /// The position from which it has the log, unless it cannot follow that any more.
    pub fn held_from(&self) -> Option<Lsn> {
        let position = self.tail.buffer.position.filter(|_| self.hold.problem.is_none())?;
        // Otherwise it does not know yet whether the nodes still have the next record.
        (position.end > self.from || position.end >= self.tail.reader.durable.end)
            .then_some(self.from)
    }

    /// Bytes of its log objects.
    pub fn held_bytes(&self) -> u64 {
        self.hold.bytes
    }

    /// Durable log since the start of what it holds.
    pub fn lag_bytes(&self) -> u64 {
        self.held_from().map_or(0, |from| self.tail.reader.durable.end.0.saturating_sub(from.0))
    }

    /// Drops the log that is `archived`, and reads the next. Returns whether more is waiting.
    pub fn step(&mut self, archived: Option<Lsn>) -> bool {
        let now = self.tail.read_clock().wall;
        if now.is_due(self.tail.surveyed, SURVEY_EVERY) {
            self.tail.survey(now);
        }
        self.release(archived.unwrap_or_default());
        self.begin(archived);
        if !self.hold.make_room() {
            return false;
        }
        let filled = self.hold.fill(&mut self.tail, self.tuning.log_object_bytes);
        if filled.is_full || !filled.is_intact || now.is_due(self.flushed, FLUSH_EVERY) {
            self.flushed = now;
            self.seal();
        }
        if !filled.is_intact {
            self.tail.buffer.end();
        }
        filled.is_full
    }

    fn seal(&mut self) {
        self.hold.seal((&mut self.tail, &mut self.sealed), 0);
    }

    fn release(&mut self, archived: Lsn) {
        while let Some(held) = self.hold.pop_below(archived) {
            self.from = held.log.point.end;
        }
    }

    /// Begins where the bucket's log ends, or else at the durable point, unless it has read beyond that.
    fn begin(&mut self, archived: Option<Lsn>) {
        let position = self.tail.buffer.position();
        let start = archived.or(position).unwrap_or(self.tail.reader.durable.end);
        let is_behind = position < Some(start) && self.hold.is_empty();
        if is_behind && start > Lsn::ZERO && self.begun != Some(start) {
            self.tail.buffer.begin(Span { start, end: start }, 0);
            self.sealed = Point { record: start, end: start, ..Point::default() };
            (self.from, self.begun) = (start, Some(start));
        }
    }
}

impl<C: Cluster> Coordinator<C> {
    /// Goes on with the log that `standby` holds, if that continues the bucket's. Call it before the first step.
    pub fn take_over(&mut self, mut standby: Standby<C>) {
        standby.seal();
        standby.release(self.sealed.end);
        let is_broken = self.tail.buffer.position.is_none();
        if is_broken || standby.hold.is_empty() || standby.from > self.sealed.end {
            return;
        }
        let Standby { mut tail, mut hold, .. } = standby;
        let volume = self.root.base.volume;
        match hold.follow(self.sealed, (self.engine, self.root.base.generation)) {
            Ok(sealed) => {
                tracing::info!(%volume, bytes = hold.bytes, "continuing the backup with held log");
                // If the log has a gap from here on, this finds it again.
                if tail.buffer.position.is_none() {
                    tail.buffer.begin(sealed.span(), sealed.watermark);
                }
                tail.surveyed = Time(0);
                (self.tail, self.hold, self.sealed) = (tail, hold, sealed);
            }
            Err(error) => {
                tracing::warn!(%volume, error = format!("{error:#}"), "cannot use the held log");
            }
        }
    }

    /// Ends the generation, and keeps the log that it has not archived.
    pub fn into_standby(self) -> Standby<C> {
        let from = self.archived().unwrap_or_default();
        let Coordinator { tail, tuning, hold, sealed, .. } = self;
        let flushed = tail.clock.reading().wall;
        Standby { tail, tuning, hold, from, sealed, begun: None, flushed }
    }
}
