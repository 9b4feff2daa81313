//! Moves a volume's name to another volume in one change (rule C35). Pure.

use std::collections::BTreeMap;

use registry::{NameSuffix, Problem, ProblemCode, is_set_aside};
use types::VolumeId;

use crate::error::problem;
use crate::policy::engines::Requirement;
use crate::store::state::{Change, State, VolumeRecord};

/// Refuses a volume that instances may not use. Their answer to `code` is to look the name up again.
pub(crate) fn check_in_use(volume: &VolumeRecord, code: ProblemCode) -> Result<(), Problem> {
    if !is_set_aside(&volume.name) {
        return Ok(());
    }
    let (name, base) = (&volume.name, NameSuffix::split(&volume.name).0);
    let message = format!(
        "volume {name} was set aside by a rewind of {base} and cannot be opened; use {base}, or \
         bring this one back with `sixfold volume rewind {base} --undo {name}`"
    );
    Err(problem(code, message))
}

/// Whether the name has yet to move from `from` to `to`.
pub(crate) fn is_due(state: &State, from: VolumeId, to: VolumeId) -> Result<bool, Problem> {
    let (old, new) = (state.volume(from)?, state.volume(to)?);
    let ((name, old_suffix), (other, new_suffix)) =
        (NameSuffix::split(&old.name), NameSuffix::split(&new.name));
    let fits = from != to && name == other && old.engine.name == new.engine.name;
    if !fits || !old.initialized || !new.initialized {
        let message = format!("volume {} cannot be rewound to volume {}", old.name, new.name);
        return Err(problem(ProblemCode::Invalid, message));
    }
    match (old_suffix, new_suffix) {
        (None, Some(_)) if is_set_aside(&new.name) => {
            // A major upgrade, or its undoing. Temporary, since a new leader may not have every node's list yet.
            if old.engine != new.engine {
                Requirement::new(state, &new.engine).check_members(
                    state,
                    &new.groups,
                    ProblemCode::TooFewNodes,
                )?;
            }
            Ok(true)
        }
        (Some(suffix), None) if suffix.number().is_some() => Ok(false),
        _ => {
            let message = format!("volume {name} was rewound by another command meanwhile");
            Err(problem(ProblemCode::Changed, message))
        }
    }
}

/// Moves the name. `sealed` is the epoch in which `from` was fenced at its nodes.
pub(crate) fn move_name(
    state: &State,
    (from, sealed): (VolumeId, u64),
    to: VolumeId,
) -> Result<Vec<Change>, Problem> {
    if !is_due(state, from, to)? {
        return Ok(Vec::new());
    }
    let (old, new) = (state.volume(from)?, state.volume(to)?);
    if old.epoch != sealed {
        let message = format!("volume {} was opened during its rewind; retry", old.name);
        return Err(problem(ProblemCode::TooFewNodes, message));
    }
    let names = state.volumes.values().map(|volume| &volume.name);
    let names = names.chain(state.deleted.values().map(|deleted| &deleted.name));
    let suffixes = names.map(|name| NameSuffix::split(name)).filter(|(base, _)| *base == old.name);
    let last = suffixes.filter_map(|(_, suffix)| suffix?.number()).max().unwrap_or(0);
    let suffix = match NameSuffix::split(&new.name).1 {
        Some(NameSuffix::Before(_)) => NameSuffix::Undone(last.saturating_add(1)),
        _ => NameSuffix::Before(last.saturating_add(1)),
    };
    // Both epochs rise, so nodes prefer these names, and a store from before this change is found to be stale.
    let epoch = old.epoch.max(new.epoch) + 1;
    let name = format!("{}{suffix}", old.name);
    let previous = VolumeRecord { name, epoch, switch: None, ..old.clone() };
    let current = VolumeRecord {
        name: old.name.clone(),
        epoch: epoch + 1,
        // The old writer may have begun one more timeline than it has reported.
        timeline: old.timeline.max(new.timeline) + 1,
        limit_bytes: old.limit_bytes,
        writer: old.writer.clone(),
        switch: None,
        ..new.clone()
    };
    Ok(vec![Change::Volume(previous), Change::Volume(current)])
}

/// For a store rebuilt from nodes that had heard only that a volume lost its name, but not which one got it: that
/// volume, and the name to give back to it. The other was not opened yet, or its nodes would know.
pub(crate) fn interrupted(state: &State) -> Vec<(VolumeId, String)> {
    let mut last: BTreeMap<&str, &VolumeRecord> = BTreeMap::new();
    for volume in state.volumes.values() {
        let (name, suffix) = NameSuffix::split(&volume.name);
        if suffix.and_then(NameSuffix::number).is_some() {
            let known = last.entry(name).or_insert(volume);
            if known.epoch < volume.epoch {
                *known = volume;
            }
        }
    }
    let is_orphaned = |(name, _): &(&str, &VolumeRecord)| {
        state.volumes.values().all(|volume| volume.name != *name)
            && state.deleted.values().all(|deleted| deleted.name != *name)
    };
    last.into_iter().filter(is_orphaned).map(|(name, of)| (of.id, name.to_owned())).collect()
}
