//! The combinations that the generator leaves out, each with its reason.

use super::model::{Model, State};
use super::operation::{Action, Name, Operation, Point};

/// Whether a sequence may go on with this operation.
pub fn is_worth_trying(model: &Model, operation: &Operation) -> bool {
    let Operation { name, action, .. } = operation;
    let is_refused = model.refusal(operation).is_some();
    let (state, volume) = (model.state(name), model.find(name));
    let is_running = state == Some(State::Running);
    let is_global = model.global(name).is_some();
    let is_primary = model.primary(name) == *name;
    if name.is_set_aside() {
        // The manual says nothing about other commands on such a volume.
        let is_described = matches!(
            action,
            Action::Restore { .. }
                | Action::Rewind { .. }
                | Action::Snapshot(_)
                | Action::DeleteVolume
        );
        if !is_described || volume.is_none() {
            return false;
        }
    }
    match action {
        // With two faults, either may be named.
        Action::Restore { point, to, .. } => {
            let is_taken = model.find(&Name::new(name.region, to)).is_some();
            is_point_in_scope(model, name, point) && (!is_taken || *point == Point::Latest)
        }
        Action::Rewind { point, .. } => {
            let is_valid = model.contents_at(name, point).is_some();
            is_point_in_scope(model, name, point) && (is_valid || !is_global)
        }
        Action::Undo { to } => !is_global || model.undo_target(name, to.as_deref()).is_some(),
        Action::Upgrade { to } => {
            !is_global || volume.is_some_and(|index| model.volumes[index].contents.version < *to)
        }
        // The sequence needs something to go on with.
        Action::DeleteCluster { keeps_volume: false } | Action::DeleteVolume => {
            let has_snapshot =
                volume.is_some_and(|index| !model.volumes[index].snapshots.is_empty());
            let has_other = model.clusters.keys().any(|other| other != name);
            is_refused || has_snapshot || has_other
        }
        // Both regions of a global database keep running, so that the checks can read them.
        Action::DeleteCluster { keeps_volume: true } => !is_global,
        Action::Stop | Action::Pause => is_refused || (is_running && !is_global),
        Action::CreateGlobal => {
            is_refused || (is_running && !model.globals.contains_key(&name.text))
        }
        // For a member it only changes the address.
        Action::AddRegion => !is_global,
        // The old primary may get a new volume. That decides what a snapshot's name means there.
        Action::GlobalFailover { .. } => {
            let holders = model.holders(&model.primary(name));
            let mut old = holders.iter().map(|index| &model.volumes[*index]);
            is_refused || old.all(|old| old.snapshots.is_empty() && old.dropped.is_empty())
        }
        // These need a session, or would wake the cluster.
        Action::AlterSystem(_) => is_running && is_primary,
        Action::Reboot => is_primary && state != Some(State::Paused),
        Action::AddReplica => {
            let has_few = model.clusters.get(name).is_none_or(|cluster| cluster.instances < 2);
            state != Some(State::Paused) && has_few
        }
        Action::Wake => state == Some(State::Paused),
        // These would do nothing.
        Action::Start => !is_running,
        Action::Set((setting, value)) => {
            model.clusters.get(name).is_none_or(|of| of.parameters.get(setting) != Some(value))
        }
        Action::Unset(setting) => model.clusters.get(name).is_none_or(|cluster| {
            let is_altered = volume
                .is_some_and(|index| model.volumes[index].contents.altered.contains_key(setting));
            cluster.parameters.contains_key(setting)
                || (!is_altered && !model.setting(name, setting).contains(&None))
        }),
        _ => true,
    }
}

fn is_point_in_scope(model: &Model, name: &Name, point: &Point) -> bool {
    let live = model.find(name);
    match point {
        Point::Snapshot(_) => true,
        // A deleted volume's backup ends wherever its archiver was.
        Point::Latest | Point::BeforeBackup | Point::Future => {
            live.is_some() || model.holders(name).is_empty()
        }
        Point::Moment(step) => {
            let holder = &model.volumes[model.moments[step].volume].name;
            holder == name || holder.base() == *name
        }
    }
}
