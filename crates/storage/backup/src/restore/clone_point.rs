//! Where a live volume is cloned (rule B15).
//!
//! Page files can be shared only up to a record that the nodes know to be durable. The writer may have acknowledged
//! more, and may even have died since, so the whole records after it are read, too; the clone gets them as log.

use anyhow::{Context as _, bail, ensure};
use protocol::Record;
use registry::{VolumeInfo, WithEngine};
use types::{Epoch, Lsn, Span};
use wire::SegmentReport;

use crate::source::{Cluster, Pulled, Reader, Tailer};

/// Log that is requested at once.
const PULL_BYTES: u32 = 4 << 20;

/// See the module's description.
#[derive(Debug)]
#[non_exhaustive]
pub struct ClonePoint {
    /// The volume, with every group that has a part of these records.
    pub source: WithEngine<VolumeInfo>,
    /// The last record in shared page files.
    pub at: Span,
    /// A member can be cloned if it follows a history of this epoch or a later one ...
    pub epoch: Epoch,
    /// ... and holds its group up to this position.
    pub complete_to: Vec<Lsn>,
    /// The records after `at`. They include every one that was durable before the search began.
    pub tail: Vec<Record>,
    /// Covers all these records.
    pub watermark: u64,
}

impl ClonePoint {
    /// Finds the point, given the reports of the members that have paused their flushes.
    ///
    /// # Errors
    /// When too few members answer, or the volume is being opened. Both may pass.
    pub fn find(cluster: impl Cluster, paused: &[SegmentReport]) -> anyhow::Result<ClonePoint> {
        ClonePoint::find_keeping(cluster, paused, false)
    }

    /// The same; with `holds`, the tail keeps its changes to log holds.
    pub(super) fn find_keeping(
        cluster: impl Cluster,
        paused: &[SegmentReport],
        holds: bool,
    ) -> anyhow::Result<ClonePoint> {
        let durable = paused.iter().map(|report| report.vdl).max_by_key(|vdl| vdl.end);
        let at = durable.filter(|at| at.end > Lsn::ZERO).context("the volume has no commits")?;
        // The groups and their members' positions are read after that point was known.
        let mut reader = Reader::new(cluster)?;
        reader.survey_all()?;
        let surveys: Vec<_> = reader.surveys().all().cloned().collect();
        let epochs = || surveys.iter().map(|survey| survey.history.last_epoch());
        let epoch = epochs().max().unwrap_or_default();
        // Parts of different histories may have the same positions. A new group has no history yet.
        ensure!(
            epochs().all(|of| of == epoch || of == Epoch(0)),
            "a writer is opening the volume, or died while it did; retry when one has started"
        );
        let watermark =
            paused.iter().map(|report| report.watermark).fold(reader.watermark, u64::max);
        let mut tailer = Tailer::new(at, watermark);
        tailer.keeps_holds = holds;
        for survey in &surveys {
            let (mut batches, mut after) = (Vec::new(), at.end);
            while after < survey.complete {
                let Pulled::Batches(more, _) = reader.pull(survey, after, PULL_BYTES)? else {
                    bail!("group {} no longer has its log after {after}", survey.group);
                };
                let reached = more.iter().map(|batch| batch.header.last).fold(after, Lsn::max);
                ensure!(reached > after, "group {} sends no log after {after}", survey.group);
                after = reached;
                batches.extend(more);
            }
            tailer.take(survey.group, batches, survey.complete);
        }
        let tail = std::iter::from_fn(|| tailer.release()).collect();
        let complete_to = surveys.iter().map(|survey| survey.complete.min(at.end)).collect();
        let (source, watermark) = (reader.described, tailer.watermark);
        Ok(ClonePoint { source, at, epoch, complete_to, tail, watermark })
    }
}
