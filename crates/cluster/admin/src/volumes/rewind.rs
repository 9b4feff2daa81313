//! A rewind restores an earlier point beside a volume and moves the volume's name to it. An undo moves the name back.
//! Either has succeeded only when `verify_replacement` has (rule O2).

use std::time::Duration;

use anyhow::Context as _;
use registry::{Client, DeleteVolume, NameSuffix, Rewind, Rewound, VolumeInfo};
use runtime::Age as _;
use types::VolumeId;

use super::lookup::lookup;
use super::replacement::{check_rewindable, check_servable, served_volumes, warn_of_unclean_stop};
use crate::Progress;
use crate::engines::say_switchover_note;
use crate::names::wait_until_covered;
use crate::replication::{lost_slots, slots_warning};

/// Longest wait for the control plane to move the name.
const TIMEOUT: Duration = Duration::from_secs(180);
const UNFINISHED: &str =
    "the rewind did not finish; `sixfold volume list` shows whether the name has moved";

/// Has `restore` create a volume of the name that it is given, in place of what an interrupted rewind has left. That
/// volume then takes the name of `old`.
pub fn rewind(
    control: &Client,
    old: &VolumeInfo,
    restore: impl FnOnce(&str) -> anyhow::Result<VolumeInfo>,
    progress: &dyn Progress,
) -> anyhow::Result<Rewound> {
    let staged = stage(control, old, restore)?;
    switch_to_staged(control, old, staged, progress)
}

/// The name of the volume that is to replace this one.
pub(crate) fn staged_name(name: &str) -> String {
    format!("{name}{}", NameSuffix::Rewinding)
}

/// The first half of [`rewind`].
pub(crate) fn stage(
    control: &Client,
    old: &VolumeInfo,
    restore: impl FnOnce(&str) -> anyhow::Result<VolumeInfo>,
) -> anyhow::Result<VolumeId> {
    check_rewindable(control, old)?;
    let staged = staged_name(&old.name);
    if let Some(left) = lookup(control, &staged)? {
        control.delete_volume(left.id, &DeleteVolume { force: true })?;
    }
    Ok(restore(&staged)?.id)
}

/// The second half. If the control plane refuses, volume `to` is deleted.
pub(crate) fn switch_to_staged(
    control: &Client,
    old: &VolumeInfo,
    to: VolumeId,
    progress: &dyn Progress,
) -> anyhow::Result<Rewound> {
    let staged = staged_name(&old.name);
    switch(control, old, &Rewind { to }, progress).map_err(|error| {
        // Without the control plane's final refusal, the name may yet move.
        let is_final = |error: &registry::Error| error.code().is_some() && !error.is_temporary();
        let is_refused = error.downcast_ref::<registry::Error>().is_some_and(is_final);
        let is_deleted = is_refused
            && control.volume(to).is_ok_and(|volume| volume.name == staged)
            && control.delete_volume(to, &DeleteVolume { force: true }).is_ok();
        error.context(if is_deleted {
            format!("volume {} was not rewound", old.name)
        } else {
            UNFINISHED.to_owned()
        })
    })
}

/// The volume that [`undo_rewind`] would bring back, after its checks. Changes nothing.
pub fn plan_undo(
    control: &Client,
    old: &VolumeInfo,
    kept: Option<&str>,
    progress: &dyn Progress,
) -> anyhow::Result<VolumeInfo> {
    check_rewindable(control, old)?;
    let to = set_aside(&control.volumes()?, &old.name, kept.unwrap_or_default())?.id;
    let found = control.volume_with_engine(to)?;
    check_servable(control, old, &found.engine, progress)?;
    let engine = control.volume_with_engine(old.id)?.engine;
    if engine != found.engine {
        progress.warn(&format!(
            "this takes volume {} from {engine} to {}; what was committed on {engine} stays only in the volume that is set aside",
            old.name, found.engine
        ));
    }
    Ok(found.volume)
}

/// Moves the name of `old` to the set-aside volume `kept`, or else to the one from before the last rewind.
pub fn undo_rewind(
    control: &Client,
    old: &VolumeInfo,
    kept: Option<&str>,
    progress: &dyn Progress,
) -> anyhow::Result<Rewound> {
    switch_back(control, old, &plan_undo(control, old, kept, progress)?, progress)
}

/// The same for a volume from [`plan_undo`].
pub(crate) fn switch_back(
    control: &Client,
    old: &VolumeInfo,
    returning: &VolumeInfo,
    progress: &dyn Progress,
) -> anyhow::Result<Rewound> {
    if let Some(warning) = slots_warning(&lost_slots(control, returning, progress), "will be") {
        progress.warn(&warning);
    }
    wait_until_covered(control, old.id);
    switch(control, old, &Rewind { to: returning.id }, progress).context(UNFINISHED)
}

/// Says that `volume` has its name back from `previous`, and which version it runs if that has changed.
#[must_use]
pub fn describe_undo(control: &Client, volume: &VolumeInfo, previous: &VolumeInfo) -> String {
    let engine = |of: &VolumeInfo| control.volume_with_engine(of.id).ok().map(|found| found.engine);
    let name = &volume.name;
    match engine(volume).zip(engine(previous)) {
        Some((now, before)) if now != before => format!("volume {name} is back on {now}"),
        _ => format!("volume {name} has its earlier content back"),
    }
}

/// The volume named `kept`, or else the one that the last rewind has set aside.
fn set_aside<'a>(
    volumes: &'a [VolumeInfo],
    name: &str,
    kept: &str,
) -> anyhow::Result<&'a VolumeInfo> {
    let numbered = volumes.iter().filter_map(|volume| match NameSuffix::split(&volume.name) {
        (base, Some(suffix)) if base == name => Some((suffix.number()?, suffix, volume)),
        _ => None,
    });
    let names: Vec<&str> = numbered.clone().map(|(.., volume)| volume.name.as_str()).collect();
    let wanted = numbered.filter(|(_, suffix, volume)| match kept {
        "" => matches!(suffix, NameSuffix::Before(_)),
        kept => volume.name == kept,
    });
    wanted.max_by_key(|(number, ..)| *number).map(|(.., volume)| volume).with_context(|| {
        let choices = if names.is_empty() {
            String::new()
        } else {
            format!("; --undo can name {}", names.join(", "))
        };
        match kept {
            "" => format!("volume {name} has no rewind, import or upgrade to undo{choices}"),
            kept => format!(
                "no rewind, import or upgrade of volume {name} has set aside {kept}{choices}"
            ),
        }
    })
}

fn switch(
    control: &Client,
    old: &VolumeInfo,
    request: &Rewind,
    progress: &dyn Progress,
) -> anyhow::Result<Rewound> {
    progress.say(&format!("stopping the writer of volume {} and switching", old.name));
    if let Ok(found) = control.volume_with_engine(old.id) {
        say_switchover_note(&found.engine, progress);
    }
    let was_served = served_volumes(control).contains(&old.id);
    let begun = runtime::now();
    loop {
        let error = match control.rewind(old.id, request) {
            Ok(rewound) => {
                if was_served {
                    warn_of_unclean_stop(control, &rewound.previous, progress);
                }
                return Ok(rewound);
            }
            Err(error) => error,
        };
        if !error.is_temporary() || begun.age() > TIMEOUT || progress.is_cancelled() {
            return Err(error.into());
        }
        progress.say(&format!("waiting: {error}"));
        runtime::sleep(Duration::from_secs(1));
    }
}
