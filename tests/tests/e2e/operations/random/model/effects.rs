//! What an operation and the rows written during it do to the model.

use std::collections::BTreeSet;

use super::rows::{Attempt, Rows};
use super::settings::Settings;
use super::{Cluster, Contents, Global, Model, Moment, State};
use crate::operations::random::operation::{Action, Name, Operation, Point};

impl Model {
    /// Takes one step. A refused operation changes nothing but the rows.
    pub fn apply(&mut self, operation: &Operation, attempts: &[Attempt]) {
        let is_refused = self.refusal(operation).is_some();
        let written = self.written_during(operation).map(|name| self.primary(&name));
        if let Some(volume) = written.as_ref().and_then(|name| self.find(name)) {
            let early = attempts.iter().filter(|attempt| attempt.is_early);
            let contents = self.contents_with(volume, early, |attempt| attempt.was_durable);
            self.moments.insert(self.step, Moment { volume, contents });
        }
        self.remember_settings();
        let rest = if is_refused { attempts } else { self.carry_out(operation, attempts) };
        if let Some(name) = written.filter(|_| !rest.is_empty()) {
            self.write(&name, |rows| *rows = rows.with(rest, |_| true));
        }
        self.record_parameters();
        self.step += 1;
    }

    /// Changes the rows under a name, in every region.
    pub fn write(&mut self, name: &Name, change: impl Fn(&mut Rows)) {
        self.change_contents(name, |contents| change(&mut contents.rows));
    }

    pub(super) fn change_contents(&mut self, name: &Name, change: impl Fn(&mut Contents)) {
        for index in self.members(name) {
            change(&mut self.volumes[index].contents);
        }
    }

    /// The volume of this name, and the other region's if they are one database.
    pub fn members(&self, name: &Name) -> Vec<usize> {
        let is_shared = self.global(name).is_some_and(|global| global.has_secondary);
        let other = is_shared.then(|| name.in_region(name.region.other()));
        [name].into_iter().chain(&other).filter_map(|name| self.find(name)).collect()
    }

    fn contents_with<'a>(
        &self,
        volume: usize,
        attempts: impl IntoIterator<Item = &'a Attempt>,
        is_certain: impl Fn(&Attempt) -> bool,
    ) -> Contents {
        let contents = &self.volumes[volume].contents;
        Contents { rows: contents.rows.with(attempts, is_certain), ..contents.clone() }
    }

    /// What a copy of the present state has. A secondary region may lag by the rows of this step.
    fn copy(&self, name: &Name, attempts: &[Attempt]) -> Contents {
        let attempts = if name.is_set_aside() { &[] } else { attempts };
        let is_primary = self.primary(name) == *name;
        self.contents_with(self.index(name), attempts, |attempt| is_primary && attempt.was_durable)
    }

    fn restored(&self, name: &Name, point: &Point, attempts: &[Attempt]) -> Contents {
        self.contents_at(name, point).cloned().unwrap_or_else(|| self.copy(name, attempts))
    }

    pub(super) fn index(&self, name: &Name) -> usize {
        self.find(name).expect("an operation on a missing volume is refused")
    }

    pub(super) fn cluster(&mut self, name: &Name) -> &mut Cluster {
        self.clusters.get_mut(name).expect("an operation on a missing cluster is refused")
    }

    /// Returns the attempts that went to whichever volume has the name afterwards.
    fn carry_out<'a>(&mut self, operation: &Operation, attempts: &'a [Attempt]) -> &'a [Attempt] {
        let Operation { name, action, .. } = operation;
        let (first, later) =
            attempts.split_at(attempts.partition_point(|attempt| attempt.is_first_session));
        match action {
            Action::Rewind { point, is_lazy } => {
                let new = self.add(name.clone(), self.restored(name, point, &[]));
                self.volumes[new].is_lazy = *is_lazy;
                self.move_name(name, new, first);
                return later;
            }
            Action::Undo { to } => {
                let kept = self.undo_target(name, to.as_deref()).expect("or it is refused");
                self.move_name(name, kept, first);
                return later;
            }
            Action::Upgrade { to } => {
                let contents = self.contents_with(self.index(name), first, |_| true);
                let new = self.add(name.clone(), Contents { version: *to, ..contents });
                self.move_name(name, new, first);
                return later;
            }
            Action::GlobalFailover { .. } => {
                self.write(name, |rows| *rows = rows.with(first, |_| false));
                // The old primary may get a new volume, with a backup of its own.
                let old = self.index(&self.primary(name));
                self.moments.retain(|_, moment| moment.volume != old);
                self.change_regions(name, action, attempts);
                return later;
            }
            Action::Clone { .. }
            | Action::Snapshot(_)
            | Action::DeleteSnapshot { .. }
            | Action::Restore { .. } => self.change_copies(name, action, attempts),
            Action::CreateGlobal
            | Action::AddRegion
            | Action::Switchover
            | Action::RemoveRegion => self.change_regions(name, action, attempts),
            Action::DeleteVolume => self.delete(self.index(name)),
            Action::AlterSystem((setting, value)) => self.change_contents(name, |contents| {
                contents.altered.insert(setting, value);
            }),
            Action::Limit { gigabytes } => {
                for index in self.members(name) {
                    self.volumes[index].limit_gigabytes = Some(*gigabytes);
                }
            }
            Action::RotateKey | Action::Failover => {}
            _ => self.change_cluster(name, action),
        }
        attempts
    }

    /// Sets the volume of this name aside with the last rows that it took, and gives the name to `new`.
    fn move_name(&mut self, name: &Name, new: usize, last_rows: &[Attempt]) {
        let old = self.index(name);
        let is_undo = self.volumes[new].name.text.contains(".before-");
        let number = self.set_aside.entry(name.clone()).or_default();
        *number += 1;
        let aside = format!("{}.{}-{number}", name.text, if is_undo { "undone" } else { "before" });
        self.volumes[old].contents = self.contents_with(old, last_rows, |_| true);
        self.volumes[old].name.text = aside;
        self.volumes[new].name = name.clone();
        self.volumes[new].database = self.volumes[old].database;
        self.volumes[new].limit_gigabytes = self.volumes[old].limit_gigabytes;
    }

    fn delete(&mut self, index: usize) {
        self.volumes[index].is_deleted = true;
        // Its backup ends wherever the archiver was.
        self.moments.retain(|_, moment| moment.volume != index);
    }

    fn change_copies(&mut self, name: &Name, action: &Action, attempts: &[Attempt]) {
        match action {
            Action::Clone { to } => {
                let new = self.add(Name::new(name.region, to), self.copy(name, attempts));
                self.volumes[new].limit_gigabytes = self.volumes[self.index(name)].limit_gigabytes;
            }
            Action::Restore { point, to, is_lazy } => {
                let new =
                    self.add(Name::new(name.region, to), self.restored(name, point, attempts));
                self.volumes[new].is_lazy = *is_lazy;
            }
            Action::Snapshot(snapshot) => {
                let (index, contents) = (self.index(name), self.copy(name, attempts));
                self.volumes[index].snapshots.insert(snapshot.clone(), contents);
            }
            Action::DeleteSnapshot { snapshot, holder } => {
                let index =
                    self.holder_to_delete(name, snapshot, *holder).expect("or it is refused");
                self.volumes[index].snapshots.remove(snapshot);
                let is_shared = !self.snapshot_holders(name, snapshot).is_empty();
                if holder.is_none() && self.find(name) == Some(index) && is_shared {
                    self.volumes[index].dropped.insert(snapshot.clone());
                }
            }
            _ => unreachable!("{action:?} is about no copy"),
        }
    }

    fn change_regions(&mut self, name: &Name, action: &Action, attempts: &[Attempt]) {
        let (region, text) = (name.region, name.text.clone());
        let other = name.in_region(region.other());
        let (primary, has_secondary) = match action {
            Action::CreateGlobal => (region, false),
            Action::AddRegion => {
                let source = self.volumes[self.index(&other)].clone();
                let new = self.add(name.clone(), source.contents);
                self.volumes[new].limit_gigabytes = source.limit_gigabytes;
                (other.region, true)
            }
            Action::RemoveRegion if self.primary(name) == *name => {
                self.globals.remove(&text);
                return;
            }
            Action::RemoveRegion => {
                let index = self.index(name);
                self.volumes[index].contents =
                    self.contents_with(index, attempts, |attempt| attempt.was_durable);
                (other.region, false)
            }
            _ => (region, true),
        };
        self.globals.insert(text, Global { primary, has_secondary });
    }

    fn change_cluster(&mut self, name: &Name, action: &Action) {
        match *action {
            Action::Serve { instances } => {
                let cluster = Cluster {
                    id: self.step,
                    state: State::Running,
                    instances,
                    pauses: false,
                    parameters: Settings::new(),
                    discarded: BTreeSet::new(),
                    earlier: BTreeSet::new(),
                };
                self.clusters.insert(name.clone(), cluster);
            }
            Action::DeleteCluster { keeps_volume } => {
                self.clusters.remove(name);
                if !keeps_volume {
                    // With those that were set aside.
                    self.holders(name).into_iter().for_each(|index| self.delete(index));
                }
            }
            _ => self.cluster(name).change(action),
        }
    }
}

impl Cluster {
    fn change(&mut self, action: &Action) {
        match *action {
            Action::Set((setting, value)) => drop(self.parameters.insert(setting, value)),
            Action::Unset(setting) => {
                if self.parameters.remove(setting).is_none() {
                    self.discarded.insert(setting);
                }
            }
            Action::Stop => self.state = State::Stopped,
            Action::Pause => (self.state, self.pauses) = (State::Paused, true),
            Action::Start | Action::Wake => (self.state, self.pauses) = (State::Running, false),
            Action::Reboot if self.instances == 1 => self.earlier.clear(),
            Action::Reboot => {}
            Action::AddReplica => self.instances += 1,
            _ => unreachable!("{action:?} changes no cluster"),
        }
        if self.state != State::Running {
            self.earlier.clear();
        }
    }
}
