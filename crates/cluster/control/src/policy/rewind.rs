//! Moves a volume's name to another volume in one change (rule C35). Pure.

use std::collections::BTreeMap;

use registry::{NameSuffix, Problem, ProblemCode, is_set_aside};
use types::VolumeId;

use crate::error::problem;
use crate::policy::engines::Requirement;
use crate::policy::global::check_independent;
use crate::store::state::{Change, State, Succession, VolumeRecord};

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
            check_independent(state, from, "rewound")?;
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

/// What `new` records when it takes the name of `old` (rule C91). `is_held`: `old` is known to be an inactive copy.
pub(crate) fn succession(
    state: &State,
    old: &VolumeRecord,
    new: &VolumeRecord,
    is_held: bool,
) -> Succession {
    let Succession { unserved_since, inactive_since, .. } = &old.succession;
    let ran_nothing = !unserved_since.is_empty() || is_held;
    let inactive_since = if ran_nothing { inactive_since.as_slice() } else { &[] };
    let is_returning = NameSuffix::split(&new.name).1.and_then(NameSuffix::number).is_some();
    let overtaken =
        |spared: &[VolumeId]| (is_returning && !spared.contains(&new.id)).then_some(new.epoch);
    let passed_on = |spared: &[VolumeId]| {
        let kept = spared.iter().filter(|id| **id != new.id && state.volumes.contains_key(id));
        kept.copied().chain([old.id]).collect()
    };
    let before = &new.succession;
    Succession {
        unserved_since: passed_on(unserved_since),
        inactive_since: passed_on(inactive_since),
        overtaken_in: overtaken(unserved_since).or(before.overtaken_in),
        overtaken_by_active_in: overtaken(inactive_since).or(before.overtaken_by_active_in),
    }
}

/// Moves the name. `sealed` is the epoch in which `from` was fenced at its nodes.
pub(crate) fn move_name(
    state: &State,
    (from, sealed): (VolumeId, u64),
    to: VolumeId,
    is_held: bool,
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
        succession: succession(state, old, new, is_held),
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

#[cfg(test)]
mod tests {
    use registry::WriterReady;

    use super::*;
    use crate::fixtures;
    use crate::policy::volumes::ready;

    #[derive(Clone, Copy, Debug)]
    enum Use {
        Unserved,
        Inactive,
        Active,
    }

    /// Gives the name of volume 0 to each volume in turn, after that use of the one that has it. Returns whether the
    /// last move has found its volume overtaken, and overtaken by an active one.
    fn is_overtaken(moves: &[(Use, u128)]) -> (bool, bool) {
        let (mut state, mut from) = (State::default(), VolumeId(0));
        state.volumes.put(VolumeRecord { id: from, ..fixtures::volume() });
        let mut found = (false, false);
        for (used, to) in moves.iter().map(|(used, to)| (*used, VolumeId(*to))) {
            let name = "main.rewinding".to_owned();
            let staged = VolumeRecord { id: to, name, ..fixtures::volume() };
            let staged = state.volumes.get(&to).cloned().unwrap_or(staged);
            let before = staged.succession.clone();
            state.volumes.put(staged);
            let epoch = state.volumes[&from].epoch;
            if !matches!(used, Use::Unserved) {
                let report = WriterReady { epoch, timeline: 4 };
                state.apply(ready(&state, from, &report, true).expect("current"));
            }
            let is_held = matches!(used, Use::Inactive);
            for change in move_name(&state, (from, epoch), to, is_held).expect("due") {
                state.apply(change);
            }
            let after = &state.volumes[&to].succession;
            found = (
                after.overtaken_in != before.overtaken_in,
                after.overtaken_by_active_in != before.overtaken_by_active_in,
            );
            from = to;
        }
        found
    }

    #[test]
    fn a_volume_is_overtaken_by_whatever_ran_under_its_name_while_it_was_set_aside() {
        use Use::{Active, Inactive, Unserved};
        let cases: [(&[(Use, u128)], _); 10] = [
            (&[(Active, 1)], (false, false)),
            (&[(Active, 1), (Unserved, 0)], (false, false)),
            (&[(Active, 1), (Inactive, 0)], (true, false)),
            (&[(Active, 1), (Active, 0)], (true, true)),
            (&[(Active, 1), (Active, 2), (Unserved, 0)], (true, true)),
            (&[(Active, 1), (Inactive, 2), (Unserved, 0)], (true, false)),
            (&[(Active, 1), (Unserved, 2), (Unserved, 0)], (false, false)),
            (&[(Active, 1), (Active, 0), (Unserved, 1)], (false, false)),
            (&[(Active, 1), (Unserved, 0), (Active, 1)], (true, true)),
            (&[(Active, 1), (Active, 0), (Active, 1), (Active, 0)], (true, true)),
        ];
        for (moves, expected) in cases {
            assert_eq!(is_overtaken(moves), expected, "{moves:?}");
        }
    }
}
