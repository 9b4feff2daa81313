//! The steps of a blue/green switchover (rule C401).
//!
//! An attempt is only in the leader's memory, so a new leader refuses to finish it, and blue's writer goes on.

use registry::blue_green::{SwitchoverState, SwitchoverStep};
use registry::{Problem, ProblemCode};
use types::VolumeId;

use super::{Inner, Service};
use crate::error::problem;
use crate::policy::clusters::blue_green;
use crate::store::state::Change;

impl Inner {
    fn switchover_state(&self, id: VolumeId) -> Result<SwitchoverState, Problem> {
        let volume = self.state.volume(id)?;
        let attempt = self.switchovers.current(volume);
        Ok(SwitchoverState { attempt, epoch: volume.epoch, name: volume.name.clone() })
    }
}

impl Service {
    /// Whether the volume is a green cluster's.
    pub(crate) fn awaits_name(&self, id: VolumeId) -> bool {
        let inner = self.lock();
        let volume = inner.state.volumes.get(&id);
        let cluster = volume.and_then(|volume| inner.clusters.of_volume(&volume.name));
        cluster.is_some_and(|cluster| cluster.options.green_of.is_some())
    }

    pub(crate) fn switchover_state(&self, id: VolumeId) -> Result<SwitchoverState, Problem> {
        self.lock().switchover_state(id)
    }

    pub(crate) fn switchover_step(
        &self,
        id: VolumeId,
        step: SwitchoverStep,
    ) -> Result<SwitchoverState, Problem> {
        let mut inner = self.lock_current(id)?;
        // An attempt is not committed, and the request may have waited for the lock.
        inner.check_claim()?;
        let volume = inner.state.volume(id)?.clone();
        let needed = match step {
            SwitchoverStep::Hold { attempt, epoch } => {
                inner.switchovers.begin(&volume, attempt, epoch);
                Some(attempt)
            }
            SwitchoverStep::Renew { attempt } => {
                inner.switchovers.renew(&volume, attempt);
                Some(attempt)
            }
            SwitchoverStep::Release { attempt } => {
                inner.switchovers.release(id, attempt);
                None
            }
            SwitchoverStep::Switch { attempt }
            | SwitchoverStep::SwitchReversibly { attempt, .. } => Some(attempt),
        };
        if needed.is_some() && needed != inner.switchovers.current(&volume) {
            let message = "the attempt has lapsed, or blue has had a failover";
            return Err(problem(ProblemCode::Changed, message));
        }
        let mut renamed = Vec::new();
        let follows_from = match step {
            SwitchoverStep::SwitchReversibly { position, .. } => Some(position),
            _ => None,
        };
        if follows_from.is_some() || matches!(step, SwitchoverStep::Switch { .. }) {
            let (volumes, records) = blue_green::switch(
                &inner.fleet(),
                &volume,
                follows_from,
                &inner.observed.refusing,
            )?;
            renamed.extend(volumes.iter().filter_map(|change| match change {
                Change::Volume(volume) => Some(volume.id),
                _ => None,
            }));
            inner.commit_with_records(volumes, records)?;
            tracing::info!(cluster = volume.name, "switched over to green");
        }
        let state = inner.switchover_state(id);
        drop(inner);
        self.stir.send_replace(());
        // The new name first, as in a rewind. Nodes that miss this hear it with their next heartbeat.
        for volume in renamed.into_iter().rev() {
            if let Err(Problem { message, .. }) = self.describe(volume) {
                tracing::warn!(%volume, problem = message, "not all nodes know the volume's new name yet");
            }
        }
        state
    }
}
