//! Which operations must be refused.

use super::settings::REFUSED;
use super::{Model, State};
use crate::operations::random::operation::{Action, Name, Operation, Point};

const GLOBAL: &str = "global database";
const TAKEN: &str = "already";

/// Words that the refusal must contain.
type Verdict = Result<(), String>;

fn refuse_if(condition: bool, cause: &str) -> Verdict {
    if condition { Err(cause.to_owned()) } else { Ok(()) }
}

impl Model {
    /// If the operation must be refused, words that the message must contain.
    pub fn refusal(&self, operation: &Operation) -> Option<String> {
        self.judge(&operation.name, &operation.action).err()
    }

    fn judge(&self, name: &Name, action: &Action) -> Verdict {
        let volume = self.find(name).map(|index| &self.volumes[index]).ok_or(name.text.clone());
        let cluster = self.clusters.get(name).ok_or(name.text.clone());
        let global = self.globals.get(&name.text).ok_or(name.text.clone());
        let is_taken = |to: &str| self.find(&Name::new(name.region, to)).is_some();
        let independent = refuse_if(self.global(name).is_some(), GLOBAL);
        match action {
            Action::Clone { to } => volume.and(refuse_if(is_taken(to), TAKEN)),
            Action::Serve { .. } => volume.and(refuse_if(cluster.is_ok(), TAKEN)),
            Action::Snapshot(snapshot) => {
                refuse_if(volume?.snapshots.contains_key(snapshot), TAKEN)?;
                refuse_if(name.is_set_aside(), "set aside")
            }
            Action::DeleteSnapshot { snapshot, holder } => {
                refuse_if(self.holders(name).is_empty(), &name.text)?;
                refuse_if(self.holder_to_delete(name, snapshot, *holder).is_none(), snapshot)
            }
            Action::Restore { point, to, .. } => {
                refuse_if(self.holders(name).is_empty(), &name.text)?;
                self.judge_point(name, point).and(refuse_if(is_taken(to), TAKEN))
            }
            Action::Rewind { point, .. } => {
                volume.and(refuse_if(name.is_set_aside(), "not in use"))?;
                independent.and(self.judge_point(name, point))
            }
            Action::Undo { to } => {
                volume.and(independent)?;
                refuse_if(self.undo_target(name, to.as_deref()).is_none(), "rewind")
            }
            Action::DeleteCluster { .. } => cluster.and(independent),
            Action::DeleteVolume => {
                volume.and(independent).and(refuse_if(cluster.is_ok(), "cluster"))
            }
            Action::Upgrade { to } => {
                let version = volume?.contents.version;
                independent.and(refuse_if(*to <= version, &version.to_string()))
            }
            Action::Set(assignment @ (setting, value)) => {
                let is_running = cluster?.state == State::Running;
                refuse_if(REFUSED.contains(assignment), setting)?;
                let altered = volume?.contents.altered.get(setting);
                refuse_if(is_running && altered.is_some_and(|other| other != value), "ALTER SYSTEM")
            }
            Action::AlterSystem(assignment) => {
                cluster.and(refuse_if(REFUSED.contains(assignment), assignment.0))
            }
            Action::Unset(_) | Action::Stop | Action::Start | Action::Pause | Action::Wake => {
                cluster.map(drop)
            }
            Action::Limit { .. } => volume.map(drop),
            Action::Reboot | Action::AddReplica => {
                refuse_if(cluster?.state == State::Stopped, "stopped")
            }
            Action::Failover => {
                let cluster = cluster?;
                let has_replica = cluster.state == State::Running && cluster.instances > 1;
                refuse_if(!has_replica || self.primary(name) != *name, &name.text)
            }
            Action::CreateGlobal => volume.and(independent),
            Action::AddRegion => global.and(refuse_if(volume.is_ok(), TAKEN)),
            Action::Switchover | Action::GlobalFailover { .. } => {
                refuse_if(global?.primary == name.region, "already the primary")?;
                refuse_if(self.global(name).is_none(), "no region")?;
                let is_unconfirmed = *action == Action::GlobalFailover { allows_loss: false };
                refuse_if(is_unconfirmed, "--allow-data-loss")
            }
            Action::RemoveRegion => {
                let global = global?;
                refuse_if(self.global(name).is_none(), "no region")?;
                refuse_if(global.primary == name.region && global.has_secondary, "is the primary")
            }
            Action::RotateKey => Ok(()),
        }
    }

    fn judge_point(&self, name: &Name, point: &Point) -> Verdict {
        match point {
            Point::Latest | Point::Moment(_) => Ok(()),
            Point::Snapshot(snapshot) => {
                refuse_if(self.contents_at(name, point).is_none(), snapshot)
            }
            Point::BeforeBackup | Point::Future => Err("restor".to_owned()),
        }
    }
}
