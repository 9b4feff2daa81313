//! A restore as a clone from the bucket (rule B56): each segment is seeded with its group's save, whose files stay
//! remote at first, and then gets the parts after that save as an ordinary writer's batches.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use anyhow::ensure;
use bytes::Bytes;
use protocol::Record;
use registry::{Client, VolumeInfo};
use types::{GroupId, PageKey, Span};

use super::Report;
use super::download::{ChunkAddress, SavedSegment, Source};
use super::layered::{Base, Layered};
use super::plan::Plan;
use super::saved::SavedGroups;
use super::target::Filler;
use crate::bucket::Bucket;
use crate::engine::Engine;
use crate::format::id::Id;

/// See the module's description. It is public only for the crate's simulation.
pub struct BucketClone<'a> {
    bucket: &'a dyn Bucket,
    plan: &'a Plan,
    layered: &'a Layered,
    saves: &'a SavedGroups,
    settings: &'a [PageKey],
    lease: Id,
}

impl<'a> BucketClone<'a> {
    /// `None` unless the plan has format 3, names its settings, and has files that the nodes may store as they are.
    pub(super) fn new(
        bucket: &'a dyn Bucket,
        plan: &'a Plan,
        lease: Id,
    ) -> Option<BucketClone<'a>> {
        let (layered, settings) = plan.layered.as_deref().zip(plan.settings.as_deref())?;
        let Base::Saves(saves) = &layered.base else { return None };
        let clone = BucketClone { bucket, plan, layered, saves, settings, lease };
        (saves.are_encrypted() || !bucket.encrypts()).then_some(clone)
    }

    /// What a segment of this group is seeded with.
    #[must_use]
    pub fn seed(&self, group: GroupId) -> Vec<(PageKey, Bytes)> {
        let (save, end) = (self.saves.of(group).map(|save| save.id), self.layered.end);
        let segment = SavedSegment { group: group.0, save, end };
        let source = Source::Segment { volume: self.layered.volume, lease: self.lease, segment };
        vec![(PageKey::MIN, ChunkAddress { url: self.bucket.to_string(), source }.encode())]
    }

    /// Keys of group 0 that the restore or the first start will read.
    pub(super) fn first_keys(&self) -> Vec<PageKey> {
        self.settings.iter().copied().chain([PageKey::MIN]).collect()
    }

    /// The record after which some segment lacks parts.
    fn start(&self) -> Span {
        Span { start: self.plan.image.start_record, end: self.plan.image.start }
    }

    /// Hands `write` every record from there to the plan's end. A part that its group's save has is left empty.
    ///
    /// # Errors
    /// When an object is missing or corrupt, or `write` fails.
    pub fn replay(
        &self,
        report: Report<'_>,
        write: &mut dyn FnMut(Record, u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (end, mut reached) = (self.plan.end, self.start().end);
        self.layered.log((self.bucket, self.start()), &BTreeMap::new(), report, |object| {
            for mut record in object.records.into_iter().take_while(|of| of.span.end <= end) {
                reached = record.span.end;
                for (group, changes, body) in &mut record.parts {
                    if self.saves.of(*group).is_some_and(|save| reached <= save.flushed) {
                        (*changes, *body) = Default::default();
                    }
                }
                write(record, object.watermark)?;
            }
            Ok(if reached < end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        ensure!(reached == end, "the log of {} ends at {reached}, not at {end}", self.bucket);
        Ok(())
    }

    /// Writes the rest of a volume whose segments are seeded; returns the epoch in which it did.
    pub(super) fn complete(
        &self,
        (control, volume): (&Client, &VolumeInfo),
        engine: Engine,
        report: Report<'_>,
    ) -> anyhow::Result<u64> {
        let end = self.layered.end;
        let mut filler = Filler::open_to_complete(control, volume, (self.start(), end.span()))?;
        self.replay(&mut *report, &mut |record, watermark| filler.write(record, watermark))?;
        filler.detach((engine, self.settings), end.watermark, false)
    }
}
