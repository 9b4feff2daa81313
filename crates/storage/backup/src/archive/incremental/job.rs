//! A compaction as another node runs it (rule B25).

use anyhow::{Context as _, ensure};
use registry::{BACKUP_FORMAT, text};
use serde::{Deserialize, Serialize};
use types::VolumeId;

use super::compact::{Compact, CompactDone};
use super::task::{Done, Lane, Outcome, Task, Work};
use super::tuning::Tuning;
use crate::bucket::Bucket;
use crate::layers::objects::{Names, Objects};
use crate::source::Cluster;

/// See the module's description.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Job {
    format: u32,
    /// Its volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    generation: u64,
    number: u64,
    tuning: Tuning,
    encrypts: bool,
    compact: Compact,
}

/// What the archiver keeps of a task that it has given away.
#[derive(Clone, Copy)]
pub struct Receipt {
    number: u64,
}

impl Task {
    /// The encoded job, if this is a compaction. Either the task or the job may run, and only once.
    #[must_use]
    pub fn to_job(&self, bucket: &dyn Bucket) -> Option<(String, Receipt)> {
        let Task { number, volume, generation, tuning, work: Work::Compact(ref compact), .. } =
            *self
        else {
            return None;
        };
        let (encrypts, compact) = (bucket.encrypts(), compact.clone());
        let job =
            Job { format: BACKUP_FORMAT, volume, generation, number, tuning, encrypts, compact };
        Some((serde_json::to_string(&job).ok()?, Receipt { number }))
    }
}

impl Job {
    /// Reads an encoded job.
    ///
    /// # Errors
    /// When it is malformed, or from a release that works differently.
    pub fn decode(text: &str) -> anyhow::Result<Job> {
        let job: Job = serde_json::from_str(text).context("cannot read the job")?;
        ensure!(job.format == BACKUP_FORMAT, "the job is for backup format {}", job.format);
        ensure!(job.tuning.cut_bytes > 0, "the job has invalid sizes");
        Ok(job)
    }

    /// Returns the encoded result.
    ///
    /// # Errors
    /// When the compaction fails, or this node would not write to the same place in the same way as the archiver.
    pub fn run(self, bucket: &dyn Bucket, cluster: impl Cluster) -> anyhow::Result<String> {
        ensure!(bucket.encrypts() == self.encrypts, "only one of the two nodes has a master key");
        let objects = Objects { bucket, volume: self.volume, generation: Some(self.generation) };
        objects.check_claim()?;
        let names = &mut Names::new(self.generation, self.number);
        Ok(serde_json::to_string(&self.compact.run((objects, cluster), names, self.tuning)?)?)
    }
}

impl Receipt {
    /// The task's result, given the job's. Without one, its group is due again.
    #[must_use]
    pub fn done(self, result: Option<&str>) -> Done {
        let result = result.and_then(|text| serde_json::from_str::<(CompactDone, u64)>(text).ok());
        let outcome = result.map(|(done, bytes)| (Outcome::Compacted(done), bytes));
        let outcome = Ok(outcome.unwrap_or((Outcome::GivenUp, 0)));
        Done { lane: Lane::Compact, number: self.number, subject: None, outcome }
    }
}
