//! [`StartupProgress`] under its released name and signatures, one of which names PostgreSQL's [`Host`].

use std::time::Instant;

use daemon::StartupProgress;
use daemon::role::Candidate;
use registry::VolumeInfo;

use crate::daemon::host::Host;

/// A writer's start that is under way.
#[derive(Debug)]
pub struct Opening(StartupProgress);

impl Opening {
    /// See [`StartupProgress::begin`].
    pub fn begin(host: &Host<'_>, volume: &VolumeInfo, begun: Instant) -> anyhow::Result<Opening> {
        Opening::begin_for(host, volume, begun)
    }

    /// [`Opening::begin`] for an instance of any engine.
    pub fn begin_for(
        host: &impl Candidate,
        volume: &VolumeInfo,
        begun: Instant,
    ) -> anyhow::Result<Opening> {
        StartupProgress::begin(host, volume, begun).map(Opening)
    }

    /// See [`StartupProgress::without_heartbeats`].
    #[must_use]
    pub fn untold() -> Opening {
        Opening(StartupProgress::without_heartbeats())
    }

    /// See [`StartupProgress::end_phase`].
    pub fn done_with(&mut self, phase: &str) {
        self.0.end_phase(phase);
    }

    /// See [`StartupProgress::set_epoch`].
    pub fn in_epoch(&self, epoch: u64) {
        self.0.set_epoch(epoch);
    }

    /// See [`StartupProgress::hand_over`].
    pub fn hand_over(&mut self) {
        self.0.hand_over();
    }

    /// See [`StartupProgress::report`].
    pub fn report(&self) {
        self.0.report();
    }
}
