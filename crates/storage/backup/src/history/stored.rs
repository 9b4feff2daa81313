//! Reads, writes and removes the tenures in the bucket.

use std::collections::BTreeSet;

use anyhow::ensure;
use bytes::Bytes;
use registry::Tenure;
use types::VolumeId;

use crate::bucket::{Bucket, in_parallel};
use crate::format::keys::{NAMES, VOLUMES};
use crate::format::tenure::{entry, parse};

fn stored(bucket: &dyn Bucket) -> anyhow::Result<BTreeSet<Tenure>> {
    Ok(bucket.list(NAMES)?.iter().filter_map(|entry| parse(entry)).collect())
}

fn backed_up(bucket: &dyn Bucket) -> anyhow::Result<BTreeSet<VolumeId>> {
    Ok(bucket.list(VOLUMES)?.iter().filter_map(|entry| entry.parse().ok()).collect())
}

fn key(tenure: &Tenure) -> String {
    format!("{NAMES}/{}", entry(tenure))
}

/// The tenures in the bucket together with those that the control plane knows, each once, in order.
///
/// # Errors
/// When the store fails.
pub fn tenures(bucket: &dyn Bucket, known: Vec<Tenure>) -> anyhow::Result<Vec<Tenure>> {
    let mut all = stored(bucket)?;
    all.extend(known);
    // A tenure's end sorts right after its start.
    let mut all: Vec<Tenure> = all.into_iter().rev().collect();
    all.dedup_by_key(|tenure| (tenure.name.clone(), tenure.from_us, tenure.volume));
    all.reverse();
    Ok(all)
}

/// Writes those of `tenures` that the bucket lacks, unless no backup there has to do with their name.
pub(crate) fn record(bucket: &dyn Bucket, tenures: &[Tenure]) -> anyhow::Result<()> {
    let (stored, backed_up) = (stored(bucket)?, backed_up(bucket)?);
    let names: BTreeSet<&str> = stored.iter().map(|tenure| tenure.name.as_str()).collect();
    let is_needed = |tenure: &&Tenure| {
        tenure.until_us.is_none()
            || backed_up.contains(&tenure.volume)
            || names.contains(tenure.name.as_str())
    };
    let missing = tenures.iter().filter(is_needed).filter(|tenure| !stored.contains(tenure));
    // Who has a name now matters most, should this be interrupted.
    let (current, ended): (Vec<_>, Vec<_>) = missing.partition(|tenure| tenure.until_us.is_none());
    for batch in [current, ended] {
        in_parallel(bucket.concurrency(), batch, |tenure| bucket.put(&key(tenure), Bytes::new()))?;
    }
    // An empty mount point may have taken the directory's place meanwhile.
    let is_there =
        !bucket.is_directory() || backed_up.is_empty() || !self::backed_up(bucket)?.is_empty();
    ensure!(is_there, "{bucket} was unmounted or emptied");
    Ok(())
}

/// Removes the history of the names that `volume` has had, if none of their volumes has a backup any more.
pub(crate) fn forget_unused(bucket: &dyn Bucket, volume: VolumeId) -> anyhow::Result<()> {
    let (stored, backed_up) = (stored(bucket)?, backed_up(bucket)?);
    let names_of = |is_it: &dyn Fn(VolumeId) -> bool| -> BTreeSet<&str> {
        stored.iter().filter(|tenure| is_it(tenure.volume)).map(|of| of.name.as_str()).collect()
    };
    let (own, used) = (names_of(&|id| id == volume), names_of(&|id| backed_up.contains(&id)));
    let is_unused = |name: &str| own.contains(name) && !used.contains(name);
    let mut unused = stored.iter().filter(|tenure| is_unused(&tenure.name));
    unused.try_for_each(|tenure| bucket.delete(&key(tenure)))
}
