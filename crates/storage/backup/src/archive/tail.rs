//! Follows a volume's log on its storage nodes, and notes which moments it covers. It never waits for the bucket.

use std::time::Duration;

use protocol::Record;
use types::GroupId;

use super::coverage::Coverage;
use crate::source::{Cluster, Pulled, Reader, Survey, Tailer, weight};
use crate::time::Time;

/// For this long after the control plane has answered, a volume that it let write is taken to follow no region.
const ORDER_LASTS: Duration = Duration::from_secs(3);
/// Log that is requested from all groups together, and the least from one. Decoded, small records take several
/// times that.
const PULL_BYTES: u32 = 1 << 20;
const PULL_BYTES_MIN: u32 = 64 << 10;

/// See the module's description.
pub(super) struct Tail<C> {
    pub reader: Reader<C>,
    /// `None` at first and after a gap.
    pub tailer: Option<Tailer>,
    /// Released records, and their size.
    pub buffer: Vec<Record>,
    pub buffer_bytes: usize,
    pub coverage: Coverage,
    surveys: Vec<Survey>,
    pub surveyed: Time,
    /// For a volume that follows another region: the commits before this moment have reached its nodes. Zero for
    /// any volume that may lack commits of another region from any time.
    pub received_before: Option<Time>,
    /// Why the volume could not be read since the last survey began.
    pub problem: Option<String>,
    /// The volume's epoch, while the nodes hold log above the durable point that they know.
    pub unannounced_in: Option<u64>,
}

impl<C: Cluster> Tail<C> {
    pub fn new(reader: Reader<C>, tailer: Option<Tailer>) -> Tail<C> {
        Tail {
            reader,
            tailer,
            buffer: Vec::new(),
            buffer_bytes: 0,
            coverage: Coverage::default(),
            surveys: Vec::new(),
            surveyed: Time(0),
            received_before: None,
            problem: None,
            unannounced_in: None,
        }
    }

    pub fn noting<T>(&mut self, outcome: anyhow::Result<T>) -> Option<T> {
        outcome.map_err(|error| self.problem = Some(format!("{error:#}"))).ok()
    }

    /// Finds out how far every group is. `now` is from before the list of groups was read.
    pub fn survey(&mut self, now: Time) {
        self.problem = None;
        let refreshed = self.reader.refresh();
        let mut is_complete = self.noting(refreshed).is_some();
        self.surveys.clear();
        for group in (0..self.reader.groups()).map(GroupId) {
            let survey = self.reader.survey(group);
            match self.noting(survey) {
                Some(survey) => self.surveys.push(survey),
                None => is_complete = false,
            }
        }
        let bound = self.surveys.iter().map(|survey| survey.complete).max();
        let (bound, volume) = (bound.filter(|_| is_complete), &self.reader.described.volume);
        let is_unannounced = bound > Some(self.reader.durable.end);
        self.unannounced_in = is_unannounced.then_some(volume.epoch);
        let time = if registry::is_set_aside(&volume.name) || self.received_before == Some(Time(0))
        {
            // Moments after a rewind belong to the volume that has the name (rule B13).
            None
        } else if volume.writer.as_deref() == Some(registry::FOLLOWER) {
            // That these nodes have nothing more does not mean that nothing more was committed (rule B5).
            self.received_before.map(|time| time.min(now))
        } else {
            // With an old order, another region may have taken over since.
            Some(self.received_before.filter(|time| now.since(*time) > ORDER_LASTS).unwrap_or(now))
        };
        if let Some((time, bound)) = time.zip(bound) {
            self.coverage.observe(time, bound);
        }
        // Slow surveys must leave time to read the log.
        self.surveyed = self.reader.cluster.now();
    }

    /// Fills the buffer with the next records, up to `bytes_max`. False when the nodes no longer have them.
    pub fn fill(&mut self, bytes_max: usize) -> bool {
        let Some(tailer) = &mut self.tailer else { return true };
        let pull_bytes = PULL_BYTES.min((bytes_max / 2) as u32) / self.reader.groups().max(1);
        let pull_bytes = pull_bytes.max(PULL_BYTES_MIN);
        // A group that has nothing more to give in this step is not asked again.
        let mut surveys: Vec<&Survey> = self.surveys.iter().collect();
        let mut is_intact = true;
        loop {
            while self.buffer_bytes < bytes_max {
                let Some(record) = tailer.release() else { break };
                self.buffer_bytes += weight(&record);
                self.buffer.push(record);
            }
            let after = tailer.position.end;
            if self.buffer_bytes >= bytes_max || after >= self.reader.durable.end {
                return true;
            }
            let mut took = false;
            surveys.retain(|survey| {
                if !tailer.wants(survey.group) || survey.complete <= after {
                    return true;
                }
                let more = match self.reader.pull(survey, after, pull_bytes) {
                    Ok(Pulled::Batches(batches, upto)) => tailer.take(survey.group, batches, upto),
                    Ok(Pulled::Forgotten) => {
                        is_intact = false;
                        false
                    }
                    Err(error) => {
                        self.problem = Some(format!("{error:#}"));
                        false
                    }
                };
                took |= more;
                more
            });
            if !took {
                return is_intact;
            }
        }
    }
}
