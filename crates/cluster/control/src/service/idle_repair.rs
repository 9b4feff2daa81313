//! Closed volumes get a caretaker, one after the other.

use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use registry::{Filled, IdleVolume, OpenVolume, Problem, VolumeInfo};
use types::VolumeId;

use super::{Inner, Service};
use crate::policy::failover::Scene;
use crate::policy::idle_repair::{self, Desk};
use crate::policy::{low_water, views};
use crate::store::state::VolumeRecord;

/// One volume is not to keep others waiting for ever: a node's disk may be full.
const TURN: Duration = Duration::from_secs(3600);

impl Inner {
    fn lacks(&self, scene: &Scene<'_>) -> bool {
        let (volume, alive) = (scene.volume.id, self.alive());
        let is_whole =
            |group, node| self.accounts.is_whole(volume, group, node).filter(|_| alive(node));
        idle_repair::lacks(scene, &is_whole)
    }
}

impl Service {
    /// The volumes whose nodes may move the low-water mark themselves (rule C38).
    pub(crate) fn idle_volumes(&self) -> Result<Vec<IdleVolume>, Problem> {
        let inner = self.lock();
        inner.check_store()?;
        let current = inner.state.volumes.values().filter(|volume| inner.is_current(volume.id));
        Ok(current.filter_map(|volume| low_water::idle(&inner.scene(volume))).collect())
    }

    /// Has a closed volume tended that lacks something.
    pub(super) fn care_once(&self) {
        let Some((caretaker, volume)) = self.caretaker.as_ref().zip(self.in_need()) else { return };
        let name = &volume.name;
        tracing::info!(volume = name, "opening idle volume to repair segments");
        let desk = AtWork { service: self, volume: volume.id, begun: Instant::now() };
        match caretaker.tend(&volume, &desk) {
            Ok(()) => tracing::info!(volume = name, "closed idle volume after repair"),
            Err(error) => {
                let error = format!("{error:#}");
                tracing::warn!(volume = name, error, "repair of idle volume interrupted");
            }
        }
    }

    /// The next closed volume that lacks something, as things are now.
    fn in_need(&self) -> Option<VolumeInfo> {
        let mut inner = self.lock();
        let is_in_need = |volume: &&VolumeRecord| {
            let scene = inner.scene(volume);
            inner.is_current(volume.id)
                && idle_repair::is_closed(&scene, inner.replace_after)
                && inner.lacks(&scene)
        };
        let (last, volumes) = (inner.tended, &inner.state.volumes);
        let later = volumes.range((Excluded(last), Unbounded)).chain(volumes.range(..=last));
        let volume = later.map(|(_, volume)| volume).find(is_in_need)?;
        let info = views::volume_info(&inner.state, volume);
        inner.tended = info.id;
        Some(info).filter(|_| !self.stopping.load(Ordering::Relaxed))
    }
}

/// One volume's turn.
struct AtWork<'a> {
    service: &'a Service,
    volume: VolumeId,
    begun: Instant,
}

fn told(problem: Problem) -> anyhow::Error {
    anyhow::anyhow!(problem.message)
}

impl Desk for AtWork<'_> {
    fn raise(&self, expected_epoch: Option<u64>) -> anyhow::Result<VolumeInfo> {
        // In the name of whoever wrote last, who then goes on without being told to.
        let writer = self.service.volume(self.volume).map_err(told)?.writer;
        let wish = OpenVolume { instance: writer.unwrap_or_default(), expected_epoch };
        self.service.raise_epoch(self.volume, &wish, |_| Ok(())).map_err(told)
    }

    fn is_over(&self) -> bool {
        let inner = self.service.lock();
        let Ok(volume) = inner.state.volume(self.volume) else { return true };
        let scene = inner.scene(volume);
        let is_wanted = scene.instances.iter().any(|seen| seen.silent < self.begun.elapsed());
        let is_late = self.begun.elapsed() > TURN || self.service.stopping.load(Ordering::Relaxed);
        is_wanted || is_late || !inner.lacks(&scene)
    }

    fn hand_over(&self, epoch: u64, filled: &[Filled]) -> anyhow::Result<VolumeInfo> {
        let mut inner = self.service.lock();
        self.service.hand_over(&mut inner, self.volume, epoch, filled).map_err(told)?;
        inner.volume_info(self.volume).map_err(told)
    }
}
