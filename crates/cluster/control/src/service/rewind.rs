//! A rewind: stop the writer, fence the volume, move its name, tell the nodes (rule C35).
//!
//! Meanwhile instances cannot open either volume. That is kept only in memory: if the leader dies before the name has
//! moved, the fenced writer opens its volume again, and the client repeats its request.

use registry::{
    InstanceHeartbeat, InstanceRole, InstanceState, OpenVolume, Problem, ProblemCode,
    RESTORE_WRITER, Rewind, Rewound, VolumeInfo,
};
use types::VolumeId;

use super::{Inner, Service};
use crate::error::problem;
use crate::policy::rewind;

impl Inner {
    /// Refuses an instance that may not open this volume, or not now.
    pub(super) fn check_may_open(&self, id: VolumeId, request: &OpenVolume) -> Result<(), Problem> {
        self.check_not_rewinding(id)?;
        if self.suspensions.is_suspended(id) {
            let name = &self.state.volume(id)?.name;
            return Err(problem(
                ProblemCode::TooFewNodes,
                format!("volume {name} is being upgraded; retry"),
            ));
        }
        match request.instance == RESTORE_WRITER {
            true => Ok(()),
            false => rewind::check_in_use(self.state.volume(id)?, ProblemCode::Fenced),
        }
    }

    /// Refuses a volume that has lost the name by which it was found, or is about to.
    pub(super) fn check_keeps_name(&self, id: VolumeId, name: &str) -> Result<(), Problem> {
        let volume = self.state.volume(id)?;
        if volume.name != name || self.rewinding.contains(&id) || self.suspensions.is_suspended(id)
        {
            let message = format!(
                "volume {name} is being replaced by a rewind, an upgrade or a switchover; retry afterwards"
            );
            return Err(problem(ProblemCode::NotReady, message));
        }
        Ok(())
    }

    fn check_not_rewinding(&self, id: VolumeId) -> Result<(), Problem> {
        if !self.rewinding.contains(&id) {
            return Ok(());
        }
        // Clients of every version retry after this code.
        let name = &self.state.volume(id)?.name;
        Err(problem(ProblemCode::TooFewNodes, format!("volume {name} is being rewound; retry")))
    }

    /// The writer counts as opening the new volume, so that no replica takes its place while it finds that out.
    fn move_instances(&mut self, from: VolumeId, to: &VolumeInfo) {
        self.instances.retain(|name, (beat, _)| {
            let is_writer =
                to.writer.as_ref() == Some(name) && beat.state() != InstanceState::Stopped;
            if beat.volume == from && is_writer {
                let first = InstanceHeartbeat::first(name.clone(), InstanceRole::Writer, to.id);
                let InstanceHeartbeat { az, daemon_pid, tier, .. } = *beat;
                let (endpoint, data_dir) = (beat.endpoint.clone(), beat.data_dir.clone());
                *beat = InstanceHeartbeat { az, daemon_pid, tier, endpoint, data_dir, ..first };
            }
            beat.volume != from
        });
        self.accounts.note_closed(from);
        self.heartbeats.tick(runtime::now());
        self.heartbeats.opened(to.id);
    }
}

impl Service {
    pub(crate) fn rewind(&self, from: VolumeId, request: &Rewind) -> Result<Rewound, Problem> {
        let to = request.to;
        drop(self.lock_current(to)?);
        let mut inner = self.lock_current(from)?;
        let is_due = rewind::is_due(&inner.state, from, to)?;
        [from, to].into_iter().try_for_each(|id| inner.check_not_rewinding(id))?;
        if is_due {
            inner.stop_writer(from)?;
        }
        let old = inner.volume_info(from)?;
        inner.rewinding.extend([from, to]);
        drop(inner);

        let moved = if is_due { self.fence_and_move(old, to) } else { Ok(()) };
        // The new name first: a recovery can then tell that the old volume has lost it.
        let told = moved.and_then(|()| [to, from].into_iter().try_for_each(|id| self.describe(id)));

        let mut inner = self.lock();
        inner.rewinding.retain(|id| ![from, to].contains(id));
        self.stir.send_replace(());
        told?;
        Ok(Rewound { volume: inner.volume_info(to)?, previous: inner.volume_info(from)? })
    }

    fn fence_and_move(&self, old: VolumeInfo, to: VolumeId) -> Result<(), Problem> {
        let (from, name, epoch) = (old.id, old.name.clone(), old.epoch);
        let sealed = self.seal(old).map_err(|error| {
            problem(ProblemCode::TooFewNodes, format!("cannot fence volume {name}: {error:#}"))
        })?;
        let mut inner = self.lock();
        let changes =
            rewind::move_name(&inner.state, (from, sealed), to, inner.is_held(from, epoch))?;
        inner.commit(changes)?;
        let current = inner.volume_info(to)?;
        inner.move_instances(from, &current);
        tracing::info!(volume = name, %from, %to, "volume rewound");
        Ok(())
    }
}
