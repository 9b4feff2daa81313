//! Lazy restore: each segment starts with the list of its chunks, and only the log since the image is written. The
//! nodes fetch a chunk when a read needs it, and all of them in the background ([`super::download`]).

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use registry::{Client, CreateSeeded, VolumeInfo};
use segstore::image::IMAGE_RECORD;
use types::{GroupId, PageKey};
use wire::{Message, SegmentSpec};

use super::Report;
use super::download::ChunkAddress;
use super::objects::Objects;
use super::plan::Plan;
use super::replay::replay_log;
use super::seed::Nodes;
use super::target::{Filler, ask, check_name_is_free, finish};
use crate::bucket::{Bucket, names};
use crate::engine::Engine;
use crate::format::chunk::Contents;
use crate::format::keys::Folder;
use crate::pins::Pin;
use crate::time::Time;

/// Marks the errors after which an eager restore may still work.
#[derive(Debug, thiserror::Error)]
#[error("a lazy restore is not possible")]
#[non_exhaustive]
pub struct NotLazy;

/// An image that is pinned, and whose chunks all exist.
#[derive(Debug)]
pub struct PinnedImage {
    url: String,
    pin: Pin,
    /// Its table of contents.
    pub contents: Contents,
}

impl PinnedImage {
    /// Pins the plan's image.
    ///
    /// # Errors
    /// When the bucket cannot be written ([`NotLazy`]), or an object is missing.
    pub fn new(bucket: &dyn Bucket, plan: &Plan, now: Time) -> anyhow::Result<PinnedImage> {
        let (index, image) = (&plan.index, &plan.image);
        ensure!(IMAGE_RECORD.end <= image.start_record, NotLazy);
        let pin = Pin::take(bucket, index.volume, image, now).context(NotLazy)?;
        let contents = Objects { bucket, index, image }.contents()?;
        let found = BTreeSet::from_iter(names(bucket, index.volume, Folder::Chunks)?);
        for name in image.chunks.clone().map(|number| pin.chunk(number)) {
            let key = name.key(index.volume);
            ensure!(found.contains(&name), "backup object {bucket}/{key} is missing");
        }
        Ok(PinnedImage { url: bucket.to_string(), pin, contents })
    }

    /// What a segment of this group is seeded with: each chunk's first key and address.
    #[must_use]
    pub fn objects(&self, group: GroupId) -> Vec<(PageKey, Bytes)> {
        let chunks = self.contents.0.iter().zip(self.pin.chunks.clone());
        let address =
            |number| ChunkAddress { url: self.url.clone(), pin: self.pin.clone(), number };
        let own = chunks.filter(|(extent, _)| extent.group == group);
        own.map(|(extent, number)| (extent.from, address(number).encode())).collect()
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
    check_name_is_free(control, name)?;
    let image = PinnedImage::new(bucket, plan, Time::now())?;
    let request = CreateSeeded {
        name: name.to_owned(),
        source: None,
        groups: plan.groups,
        group_bytes: plan.index.group_bytes,
        limit_bytes: plan.index.limit_bytes,
        engine: plan.index.engine.clone(),
    };
    let volume = ask("create the volume", || control.create_seeded(&request))?;
    let mut fill = || {
        let nodes = Nodes::connect(&volume, &Message::ListSegments, report)?;
        nodes.check_quorum(&volume)?;
        let request =
            |spec: SegmentSpec| Message::SeedImage { objects: image.objects(spec.group()), spec };
        nodes.seed(&volume, &request, report).context(NotLazy)?;
        let mut filler = Filler::open(control, &volume, IMAGE_RECORD)?;
        let write = &mut |record, watermark| filler.write(record, watermark);
        replay_log(bucket, plan, engine, (&image.contents, IMAGE_RECORD), report, write)?;
        filler.close(plan.end)
    };
    finish(control, &volume, fill())
}
