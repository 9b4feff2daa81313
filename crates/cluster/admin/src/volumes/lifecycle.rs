//! Creates, clones and deletes volumes.

use std::time::Duration;

use anyhow::ensure;
use backup::restore::clone::Cloned;
use registry::{Client, CreateVolume, DeleteVolume, VolumeInfo, VolumeUse};
use runtime::Age as _;

use super::lookup::{find, lookup};
use super::report::Deleted;
use crate::Progress;
use crate::engines::{self, BACKUP_HOOKS};
use crate::pace::rest;
use crate::progress::steps;
use crate::records::imports;

/// A node not heard for longer is away: its part of a deletion is not waited for.
const AWAY_MS: u64 = 5_000;
/// Between two lines about how far a deletion is.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Longest wait for the nodes that answer.
const FREED_WITHIN: Duration = Duration::from_secs(60);

/// Creates an empty volume, or finishes one that an earlier try has left half made.
pub fn create(control: &Client, request: &CreateVolume) -> anyhow::Result<()> {
    let name = &request.name;
    check_name(name)?;
    ensure!(
        lookup(control, name)?.is_none_or(|volume| volume.groups.is_empty()),
        "volume {name} already exists; choose another name, or delete it first"
    );
    control.create_volume(request)?;
    Ok(())
}

/// Creates volume `name` with every commit that `source` has acknowledged, sharing its page files.
pub fn clone(
    control: &Client,
    source: &VolumeInfo,
    name: &str,
    progress: &dyn Progress,
) -> anyhow::Result<Cloned> {
    check_name(name)?;
    let engine = engines::of(&control.volume_with_engine(source.id)?.engine);
    let hooks = (BACKUP_HOOKS, &engine.pages_changed_by_restore()[..]);
    backup::restore::clone::clone(control, source, name, hooks, &mut steps(progress))
}

/// Deletes a volume, and waits up to a minute for the nodes that answer to free its space.
pub fn delete(
    control: &Client,
    name: &str,
    force: bool,
    progress: &dyn Progress,
) -> anyhow::Result<Deleted> {
    let volume = find(control, name)?;
    let used = control.delete_volume(volume.id, &DeleteVolume { force })?;
    imports::forget(control, name);
    Ok(until_freed(used, || control.volume_use(volume.id), progress))
}

/// The volume is deleted by now, so a look that fails is no reason to fail.
fn until_freed(
    mut used: VolumeUse,
    mut look: impl FnMut() -> Result<VolumeUse, registry::Error>,
    progress: &dyn Progress,
) -> Deleted {
    let begun = runtime::now();
    let (mut told, mut took) = (begun, Duration::ZERO);
    let mut named = Vec::new();
    while waited_for(&used) && begun.age() < FREED_WITHIN && !progress.is_cancelled() {
        let Deleted { name, holding, .. } = Deleted::new(&used);
        if told.age() >= REPORT_EVERY && holding != named {
            progress.say(&format!("waiting for {} to free the space of {name}", holding.join(" ")));
            (told, named) = (runtime::now(), holding);
        }
        rest(took);
        let asked = runtime::now();
        match look() {
            Ok(now) => used = now,
            Err(error) => {
                progress.say(&format!("deleted; still waiting to hear of its space: {error}"))
            }
        }
        took = asked.age();
    }
    Deleted::new(&used)
}

/// Whether a node that answers holds something still.
fn waited_for(used: &VolumeUse) -> bool {
    let here = |ms: Option<u64>| ms.is_some_and(|ms| ms < AWAY_MS);
    let holds = |segments: &Vec<_>| !segments.is_empty();
    let mut holders = used.holders.iter();
    holders.any(|holder| here(holder.seen_ms_ago) && holder.segments.as_ref().is_none_or(holds))
}

/// Refuses `NAME.loading`, which the control plane accepts for imports. It checks unfinished restores' names itself.
pub(super) fn check_name(name: &str) -> anyhow::Result<()> {
    if registry::final_name(name).is_some() { Ok(()) } else { migrate::import::check_name(name) }
}

#[cfg(test)]
mod tests {
    use registry::Holder;

    use super::*;

    #[test]
    fn a_deletion_outlasts_a_control_plane_that_does_not_answer_once() {
        let used = |segments| VolumeUse {
            volume: types::VolumeId(1),
            name: "main".to_owned(),
            deleted: true,
            live_bytes: None,
            holders: vec![Holder {
                node: "a1".parse().expect("a name"),
                seen_ms_ago: Some(0),
                segments,
            }],
        };
        let silence =
            registry::Error::Unreachable { address: String::new(), reason: "timeout".to_owned() };
        let mut answers = [Err(silence), Ok(used(Some(Vec::new())))].into_iter();
        let deleted =
            until_freed(used(None), || answers.next().expect("no third look"), &crate::Terminal);
        assert_eq!(deleted.to_string(), "deleted volume main; space freed on a1");
    }
}
