//! Follows a volume's log on its storage nodes, and notes which moments it covers. It never waits for the bucket.

use std::time::Duration;

use types::{GroupId, Lsn};

use super::clock::{Clock, Reading};
use super::coverage::Coverage;
use crate::source::{Cluster, Reader, Survey};
use crate::time::Time;

/// For this long after the control plane has answered, a volume that it let write is taken to follow no region.
const ORDER_LASTS: Duration = Duration::from_secs(3);
/// Log that is requested from all groups together, and the least from one, before compression.
const PULL_BYTES: u32 = 1 << 20;
const PULL_BYTES_MIN: u32 = 64 << 10;

/// What puts the groups' log in order, and keeps it for the next log object.
pub(super) trait Buffer {
    /// End of the last record that it has in order; `None` at first and after a gap.
    fn position(&self) -> Option<Lsn>;

    /// Takes the records that come next, until it has about `bytes_max`. Returns whether it has that much.
    fn release(&mut self, bytes_max: usize) -> anyhow::Result<bool>;

    /// Whether it has released all that it has of this group.
    fn wants(&self, group: GroupId) -> bool;

    /// Reads the group's log after its position. Returns whether some of that is final; `None` if the nodes no longer
    /// have it.
    fn pull(
        &mut self,
        reader: &mut Reader<impl Cluster>,
        survey: &Survey,
        bytes_max: u32,
    ) -> anyhow::Result<Option<bool>>;
}

/// See the module's description.
pub(super) struct Tail<C, B> {
    pub reader: Reader<C>,
    pub buffer: B,
    /// The archiver of format 1 never reads it again, and so goes by this node's clock.
    pub clock: Clock,
    pub coverage: Coverage,
    pub surveyed: Time,
    /// For a volume that follows another region: the commits before this moment have reached its nodes. Zero for
    /// any volume that may lack commits of another region from any time.
    pub received_before: Option<Time>,
    /// Why the volume could not be read since the last survey began.
    pub problem: Option<String>,
    /// The volume's epoch, while the nodes hold log above the durable point that they know.
    pub unannounced_in: Option<u64>,
}

impl<C: Cluster, B: Buffer> Tail<C, B> {
    pub fn new(reader: Reader<C>, buffer: B) -> Tail<C, B> {
        Tail {
            clock: Clock::new(Reading::of(&reader.cluster)),
            reader,
            buffer,
            coverage: Coverage::default(),
            surveyed: Time(0),
            received_before: None,
            problem: None,
            unannounced_in: None,
        }
    }

    pub fn read_clock(&mut self) -> Reading {
        self.clock.read(Reading::of(&self.reader.cluster));
        self.clock.reading()
    }

    /// The first moment after a step of the clock that the backup does not have yet.
    pub fn take_step(&mut self) -> Option<Time> {
        self.clock.take_step().inspect(|_| self.coverage.forget_times())
    }

    pub fn noting<T>(&mut self, outcome: anyhow::Result<T>) -> Option<T> {
        outcome.map_err(|error| self.problem = Some(format!("{error:#}"))).ok()
    }

    /// Finds out how far every group is. `now` is this node's clock, from before the list of groups was read.
    pub fn survey(&mut self, now: Time) {
        self.problem = None;
        let refreshed = self.reader.refresh();
        let is_described = self.noting(refreshed).is_some();
        let surveyed = self.reader.survey_all();
        let is_complete = self.noting(surveyed).is_some() && is_described;
        let bound = self.reader.surveys().bound().filter(|_| is_complete);
        let volume = &self.reader.described.volume;
        let is_unannounced = bound > Some(self.reader.durable.end);
        self.unannounced_in = is_unannounced.then_some(volume.epoch);
        let moment =
            if registry::is_set_aside(&volume.name) || self.received_before == Some(Time(0)) {
                // Moments after a rewind belong to the volume that has the name (rule B13).
                None
            } else if volume.writer.as_deref() == Some(registry::FOLLOWER) {
                // That these nodes have nothing more does not mean that nothing more was committed (rule B5).
                self.received_before.map(|time| self.clock.received(time, now))
            } else {
                // With an old order, another region may have taken over since.
                let ordered = self.received_before.filter(|time| now.since(*time) > ORDER_LASTS);
                Some(self.clock.moment(self.clock.convert(ordered.unwrap_or(now))))
            };
        if let Some((moment, bound)) = moment.zip(bound) {
            self.coverage.observe(moment, bound);
        }
        // Slow surveys must leave time to read the log.
        self.surveyed = self.reader.cluster.now();
    }

    /// Fills the buffer with the next records, up to `bytes_max`. False when the nodes no longer have them.
    pub fn fill(&mut self, bytes_max: usize) -> bool {
        let Some(start) = self.buffer.position() else { return true };
        // A group that has nothing more to give in this step is not asked again.
        let mut surveys = self.reader.surveys().beyond(start);
        let pull_bytes = PULL_BYTES.min((bytes_max / 2) as u32) / surveys.len().max(1) as u32;
        let pull_bytes = pull_bytes.max(PULL_BYTES_MIN);
        let mut is_intact = true;
        loop {
            let is_full = self.buffer.release(bytes_max).unwrap_or_else(|error| {
                self.problem = Some(format!("{error:#}"));
                true
            });
            let after = self.buffer.position().unwrap_or(start);
            if is_full || after >= self.reader.durable.end {
                return true;
            }
            let mut took = false;
            surveys.retain(|survey| {
                if !self.buffer.wants(survey.group) || survey.complete <= after {
                    return true;
                }
                let pulled = self.buffer.pull(&mut self.reader, survey, pull_bytes);
                let pulled = pulled.unwrap_or_else(|error| {
                    self.problem = Some(format!("{error:#}"));
                    Some(false)
                });
                is_intact &= pulled.is_some();
                took |= pulled == Some(true);
                pulled == Some(true)
            });
            if !took {
                return is_intact;
            }
        }
    }
}
