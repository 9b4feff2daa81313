//! Lazy restore: each segment starts with the addresses of its pages, and only the log after those is written. The
//! nodes fetch what a read needs, and everything in the background ([`super::download`]).
//!
//! From format 3 they get the page files themselves (`bucket_clone`). Otherwise they get a list of *pieces*, from which
//! they build files of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::thread;

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use registry::{Client, CreateSeeded, VolumeInfo};
use segstore::image::IMAGE_RECORD;
use types::{GroupId, NodeId, PageKey, VolumeId};
use wire::{Message, SegmentSpec};

use super::Report;
use super::bucket_clone::BucketClone;
use super::download::{ChunkAddress, SavedRange, Source};
use super::layered::{Base, Layered};
use super::objects::Objects;
use super::plan::Plan;
use super::replay::replay_log;
use super::saved::SavedRanges;
use super::seed::{Nodes, read_first_pages};
use super::target::{Filler, ask, check_name_is_free, finish};
use crate::bucket::{Bucket, names};
use crate::engine::Engine;
use crate::format::chunk::Contents;
use crate::format::id::Id;
use crate::format::keys::Folder;
use crate::layers;
use crate::pins::Pin;
use crate::time::Time;

/// The pieces at the two ends of group 0 that the nodes fetch at once. Engines keep there what every start reads.
const PREFETCHED_FIRST: usize = 8;
const PREFETCHED_LAST: usize = 2;

/// Marks the errors after which an eager restore may still work.
#[derive(Debug, thiserror::Error)]
#[error("a lazy restore is not possible")]
#[non_exhaustive]
pub struct NotLazy;

/// An image that is pinned, and whose chunks all exist.
#[derive(Debug)]
pub struct PinnedImage {
    url: String,
    held: Held,
    /// Its table of contents.
    pub contents: Contents,
}

#[derive(Debug)]
enum Held {
    Image(Pin),
    Pieces {
        volume: VolumeId,
        lease: Id,
        layered: Arc<Layered>,
        has_redo: bool,
        ranges: SavedRanges,
    },
}

impl PinnedImage {
    /// Pins the plan's image.
    ///
    /// # Errors
    /// When the bucket cannot be written ([`NotLazy`]), or an object is missing.
    pub fn new(bucket: &dyn Bucket, plan: &Plan, now: Time) -> anyhow::Result<PinnedImage> {
        let mut image = PinnedImage::pin(bucket, plan, now)?;
        let checked = image.check_pieces(bucket).and_then(|()| image.split_saves(bucket));
        checked.inspect_err(|_| image.release(bucket))?;
        Ok(image)
    }

    /// The same, but without [`PinnedImage::check_pieces`] and [`PinnedImage::split_saves`].
    fn pin(bucket: &dyn Bucket, plan: &Plan, now: Time) -> anyhow::Result<PinnedImage> {
        let (index, image) = (&plan.index, &plan.image);
        ensure!(IMAGE_RECORD.end <= image.start_record, NotLazy);
        if let Some(layered) = plan.layered.clone() {
            let lease = layered.pin(bucket, now).context(NotLazy)?;
            let (volume, has_redo) = (index.volume, plan.has_redo());
            let contents = layered.contents(has_redo);
            let held = Held::Pieces { volume, lease, layered, has_redo, ranges: BTreeMap::new() };
            return Ok(PinnedImage { url: bucket.to_string(), held, contents });
        }
        let pin = Pin::take(bucket, index.volume, image, now).context(NotLazy)?;
        let contents = Objects { bucket, index, image }.contents()?;
        let found = BTreeSet::from_iter(names(bucket, index.volume, Folder::Chunks)?);
        for name in image.chunks.clone().map(|number| pin.chunk(number)) {
            let key = name.key(index.volume);
            ensure!(found.contains(&name), "backup object {bucket}/{key} is missing");
        }
        Ok(PinnedImage { url: bucket.to_string(), held: Held::Image(pin), contents })
    }

    fn check_pieces(&self, bucket: &dyn Bucket) -> anyhow::Result<()> {
        match &self.held {
            Held::Image(_) => Ok(()),
            Held::Pieces { layered, .. } => layered.check_present(bucket),
        }
    }

    fn split_saves(&mut self, bucket: &dyn Bucket) -> anyhow::Result<()> {
        if let Held::Pieces { volume, layered, ranges, .. } = &mut self.held
            && let Base::Saves(saves) = &layered.base
        {
            *ranges = saves.ranges(layers::objects::Objects::new(bucket, *volume))?;
        }
        Ok(())
    }

    /// The restore as a clone, if the nodes can take its files as they are.
    #[doc(hidden)]
    pub fn as_clone<'a>(&self, bucket: &'a dyn Bucket, plan: &'a Plan) -> Option<BucketClone<'a>> {
        let Held::Pieces { lease, .. } = self.held else { return None };
        BucketClone::new(bucket, plan, lease)
    }

    /// Ends the pin of a restore that has failed. An image's pin is shared with other restores.
    fn release(&self, bucket: &dyn Bucket) {
        if let Held::Pieces { volume, lease, .. } = self.held {
            layers::objects::Objects::new(bucket, volume).release(lease).ok(); // otherwise it runs out
        }
    }

    /// The first key of each piece that is prefetched.
    fn first_keys(&self) -> Vec<PageKey> {
        let mut keys: Vec<PageKey> = self.objects(GroupId(0)).iter().map(|(key, _)| *key).collect();
        if keys.len() > PREFETCHED_FIRST + PREFETCHED_LAST {
            keys.drain(PREFETCHED_FIRST..keys.len() - PREFETCHED_LAST);
        }
        keys
    }

    /// What a segment of this group is seeded with: each chunk's first key and address.
    #[must_use]
    pub fn objects(&self, group: GroupId) -> Vec<(PageKey, Bytes)> {
        let address = |source| ChunkAddress { url: self.url.clone(), source }.encode();
        match &self.held {
            Held::Image(pin) => {
                let chunks = self.contents.0.iter().zip(pin.chunks.clone());
                let own = chunks.filter(|(extent, _)| extent.group == group);
                let source = |number| Source::Chunk { pin: pin.clone(), number };
                own.map(|(extent, number)| (extent.from, address(source(number)))).collect()
            }
            &Held::Pieces { volume, lease, ref layered, has_redo, ref ranges } => {
                if let Base::Pieces(pieces) = &layered.base {
                    let source = |piece| Source::Piece { volume, lease, piece };
                    let own = pieces.of(group, has_redo);
                    return own.map(|piece| (piece.from, address(source(piece)))).collect();
                }
                let Some((save, ranges)) = ranges.get(&group) else { return Vec::new() };
                let piece = |&Range { start: from, end: to }: &Range<PageKey>| {
                    let range = SavedRange { group: group.0, save: *save, from, to, has_redo };
                    (from, address(Source::Range { volume, lease, range }))
                };
                ranges.iter().map(piece).collect()
            }
        }
    }
}

/// Creates volume `name` with the plan's content, without waiting for the pages of its image.
///
/// # Errors
/// As for an eager restore, but a corrupt chunk is found only by the nodes. [`NotLazy`] when the image cannot be
/// pinned, or too few nodes can read the bucket. The unfinished volume is deleted.
pub fn restore(
    bucket: &dyn Bucket,
    plan: &Plan,
    engine: Engine,
    control: &Client,
    name: &str,
    report: Report<'_>,
) -> anyhow::Result<VolumeInfo> {
    let (volume, lacking) = restore_and_list_lacking(bucket, plan, engine, control, name, report)?;
    for (node, why) in lacking {
        tracing::warn!(%node, why, "a storage node cannot read the restored volume's backup");
    }
    Ok(volume)
}

/// The same. Also returns the nodes that cannot serve their copy yet, with the reasons (rule B27).
///
/// # Errors
/// As [`restore`].
pub fn restore_and_list_lacking(
    bucket: &dyn Bucket,
    plan: &Plan,
    engine: Engine,
    control: &Client,
    name: &str,
    report: Report<'_>,
) -> anyhow::Result<(VolumeInfo, BTreeMap<NodeId, String>)> {
    check_name_is_free(control, name)?;
    let mut image = PinnedImage::pin(bucket, plan, Time::now())?;
    let clone = image.as_clone(bucket, plan);
    if clone.is_none() {
        image.split_saves(bucket).inspect_err(|_| image.release(bucket))?;
    }
    let request = CreateSeeded {
        name: name.to_owned(),
        source: None,
        groups: plan.groups,
        group_bytes: plan.index.group_bytes,
        limit_bytes: plan.index.limit_bytes,
        engine: plan.index.engine.clone(),
    };
    let volume = ask("create the volume", || control.create_seeded(&request))
        .inspect_err(|_| image.release(bucket))?;
    let mut lacking = BTreeMap::new();
    let mut fill = || {
        let nodes = Nodes::connect(&volume, &Message::ListSegments, report)?;
        nodes.check_quorum(&volume)?;
        if let Some(clone) = &clone {
            let request =
                |spec: SegmentSpec| Message::SeedImage { objects: clone.seed(spec.group()), spec };
            lacking = nodes.seed(&volume, &request, report).context(NotLazy)?;
            let first = (&*clone.first_keys(), plan.end);
            read_first_pages(&volume, first, &mut lacking, report).context(NotLazy)?;
            return clone.complete((control, &volume), engine, report);
        }
        let request =
            |spec: SegmentSpec| Message::SeedImage { objects: image.objects(spec.group()), spec };
        lacking = nodes.seed(&volume, &request, report).context(NotLazy)?;
        let first = (&*image.first_keys(), IMAGE_RECORD.end);
        read_first_pages(&volume, first, &mut lacking, report).context(NotLazy)?;
        let mut filler = Filler::open(control, &volume, IMAGE_RECORD)?;
        let write = &mut |record, watermark| filler.write(record, watermark);
        replay_log(bucket, plan, engine, (&image.contents, IMAGE_RECORD), report, write)?;
        filler.close(plan.end)
    };
    let epoch = thread::scope(|scope| {
        let check = thread::Builder::new().spawn_scoped(scope, || image.check_pieces(bucket))?;
        let epoch = fill();
        check.join().unwrap_or_else(|_| Err(anyhow!("the search for missing objects panicked")))?;
        epoch
    });
    let volume = finish(control, &volume, epoch.inspect_err(|_| image.release(bucket)))?;
    Ok((volume, lacking))
}
