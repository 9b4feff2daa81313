//! Checks a backup: reads every object that its index names, restores it into a scratch volume, has the nodes
//! build every page of that volume, and lets the engine inspect it.

use std::ops::ControlFlow;
use std::time::Duration;

use anyhow::{bail, ensure};
use link::Party;
use registry::{Client, NameSuffix, VolumeInfo};
use serde::Serialize;
use types::unbuildable::Marker;
use types::{GroupId, Lsn, PageKey};
use wire::Speaker;

use super::objects::Objects;
use super::plan::Plan;
use super::target::{discard, restore};
use super::{Report, audit};
use crate::bucket::Bucket;
use crate::engine::Engine;
use crate::format::index::{Image, Index};
use crate::layers;
use crate::source::{LiveCluster, Reader};

const SCAN_BYTES: u32 = 4 << 20;
/// A scan is tried this often, at another member each time.
const TRIES: usize = 6;

/// What a drill has read.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Checked {
    /// Objects whose checksums and links are right.
    pub objects: u64,
    /// Pages that the scratch volume served.
    pub pages: u64,
}

/// Reads the objects of every image and snapshot; returns their number.
///
/// # Errors
/// Naming the first object that is missing, corrupt or out of place.
pub fn check_objects(
    bucket: &dyn Bucket,
    index: &Index,
    report: Report<'_>,
) -> anyhow::Result<u64> {
    let mut checked: Vec<&Image> = Vec::new();
    let mut count = 0;
    let all = index.images.iter().chain(index.snapshots.values());
    let (series, images): (Vec<&Image>, _) = all.partition(|image| image.series().is_some());
    if !series.is_empty() {
        count += audit::check(layers::objects::Objects::new(bucket, index.volume), &mut *report)?;
    }
    for image in images {
        let includes = |other: &&Image| {
            (other.generation, &other.chunks) == (image.generation, &image.chunks)
                && other.log.end >= image.log.end
        };
        if checked.iter().any(includes) {
            continue;
        }
        let (objects, mut end) = (Objects { bucket, index, image }, image.start);
        objects.chunks(("checking pages", &mut *report), |_| Ok(()))?;
        objects.log(("checking the log", &mut *report), |object| {
            end = object.records.last().map_or(end, |record| record.span.end);
            Ok(ControlFlow::Continue(()))
        })?;
        ensure!(end == image.end, "the log after {} ends at {end}, not {}", image.start, image.end);
        count += (image.chunks.clone().count() + image.log.clone().count()) as u64;
        checked.push(image);
    }
    Ok(count)
}

/// Restores the plan, checks the objects, reads the result, hands it to `inspect` and deletes it.
///
/// # Errors
/// Whatever a restore would meet, a page that cannot be built, or the error of `inspect`.
pub fn drill(
    bucket: &dyn Bucket,
    plan: &Plan,
    engine: Engine,
    control: &Client,
    report: Report<'_>,
    inspect: &mut dyn FnMut(&VolumeInfo) -> anyhow::Result<()>,
) -> anyhow::Result<Checked> {
    let name = format!("{}{}", plan.index.volume, NameSuffix::Verifying);
    if let Some(left) = control.volumes_in_brief()?.iter().find(|volume| volume.name == name) {
        discard(control, left);
    }
    let volume = restore(bucket, plan, engine, control, &name, &mut *report)?;
    // After the restore, whose plan would not outlast this.
    let checked = check_objects(bucket, &plan.index, &mut *report).and_then(|objects| {
        let pages = read_pages(control, &volume, plan.end, report)?;
        inspect(&volume).map(|()| Checked { objects, pages })
    });
    discard(control, &volume);
    checked
}

fn read_pages(
    control: &Client,
    volume: &VolumeInfo,
    end: Lsn,
    report: Report<'_>,
) -> anyhow::Result<u64> {
    let (cluster, from) = (volume.cluster, Speaker::Control);
    let party = Party { cluster, from, az: None, az_latency: Duration::ZERO };
    let mut reader = Reader::new(LiveCluster::new(control.clone(), party, volume.id))?;
    let (groups, mut pages) = (reader.groups(), 0);
    for group in (0..groups).map(GroupId) {
        let mut from = PageKey::MIN;
        while from != PageKey::MAX {
            report("reading the restored groups", group.0.into(), groups.into())?;
            let mut scan = || {
                let chunk = reader.scan(group, from, SCAN_BYTES)?;
                ensure!(
                    chunk.read_point == end,
                    "the nodes are at {}, not {end}",
                    chunk.read_point
                );
                Ok(chunk)
            };
            let chunk = (1..TRIES).fold(scan(), |tried: anyhow::Result<_>, _| {
                tried.or_else(|_| {
                    std::thread::sleep(Duration::from_millis(500));
                    scan()
                })
            })?;
            for (key, content) in &chunk.pages {
                if let Some(Marker { span, reason, .. }) = Marker::parse(key, content) {
                    bail!(
                        "the backup restores, but page {key} cannot be built (record {span}: {reason}); \
                         see `sixfold doctor`"
                    );
                }
            }
            (from, pages) = (chunk.to, pages + chunk.pages.len() as u64);
        }
    }
    Ok(pages)
}
