//! Backup assignments, and the end of a restore.

use std::time::Instant;

use registry::{
    BackupAssignment, BackupHeartbeat, BackupState, FinishRestore, Problem, ProblemCode,
    RESTORING_SUFFIX, VolumeInfo,
};
use types::VolumeId;

use super::Service;
use crate::policy::decide::{self, problem};
use crate::store::state::Change;

impl Service {
    pub(crate) fn backup_heartbeat(&self, beat: BackupHeartbeat) -> BackupAssignment {
        let mut inner = self.lock();
        let wanted = inner.state.volumes.values().filter(|volume| volume.initialized);
        let wanted: Vec<VolumeId> =
            wanted.filter(|_| self.backup.is_some()).map(|volume| volume.id).collect();
        let volumes = inner.archivers.heartbeat(beat, &wanted, Instant::now());
        BackupAssignment { config: self.backup.clone(), volumes }
    }

    pub(crate) fn backup_state(&self) -> BackupState {
        BackupState { config: self.backup.clone(), archivers: self.lock().archivers.statuses() }
    }

    /// Gives a restored volume its name. Repeating it changes nothing.
    pub(crate) fn finish_restore(
        &self,
        id: VolumeId,
        request: &FinishRestore,
    ) -> Result<VolumeInfo, Problem> {
        let mut inner = self.lock_current(id)?;
        let mut volume = decide::find(&inner.state, id)?.clone();
        if let Some(name) = volume.name.strip_suffix(RESTORING_SUFFIX).map(str::to_owned) {
            decide::check_epoch(&volume, request.epoch)?;
            if inner.state.volumes.values().any(|other| other.name == name) {
                return Err(problem(ProblemCode::InUse, format!("volume {name} already exists")));
            }
            (volume.name, volume.initialized) = (name.clone(), true);
            volume.revision += 1;
            inner.commit(vec![Change::Volume(volume)])?;
            tracing::info!(volume = name, %id, "volume restored");
        }
        inner.volume_info(id)
    }
}
