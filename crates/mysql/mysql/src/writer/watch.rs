//! The main thread while a writer has a server: declares it ready, and decides when it ends.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use daemon::activation::Activator;
use daemon::role::{End, REOPENING};
use daemon::signals::check_stop;
use daemon::writer_supervision::{StopReason, WriterServer, declare_ready, supervise};
use daemon::{HangDetector, StartupProgress, directory, region};
use registry::InstanceState;
use types::Lsn;

use super::repair;
use super::state::WriterState;
use crate::catalog::lock;
use crate::host::Repair;
use crate::server::{Role, Server};

const LOOK_EVERY: Duration = Duration::from_millis(20);

pub struct Watch<'a> {
    pub state: &'a WriterState<'a>,
    pub server: Server,
    pub vitals: &'a Mutex<HangDetector>,
}

impl Watch<'_> {
    /// Waits until the server has started. Returns an end if the volume is to be opened again (rule M18).
    pub fn start(&mut self, role: Role) -> anyhow::Result<Option<End>> {
        let (state, repair) = (self.state, &self.state.host.repair);
        let mut check = || state.check().and_then(|()| check_stop());
        let again = Some(End::Free { state: REOPENING, epoch: state.volume.epoch().0 });
        if let Err(error) = self.server.wait_ready(&mut check) {
            // After recovery, a server only has its system tables left to read.
            let gave_up = state.host.programs.dialect().has_upgrade_program
                && self.server.exit().is_some()
                && self.server.board.has_recovered.load(Relaxed)
                && self.server.board.damage().is_none();
            if !gave_up || *lock(repair) != Repair::None {
                return Err(error);
            }
            *lock(repair) = Repair::Needed;
            return Ok(again);
        }
        if matches!(role, Role::Repair | Role::Upgrade | Role::LastRecovery) {
            repair::run(state.host, role, &check)?;
            self.terminate();
            return Ok(again);
        }
        *lock(repair) = Repair::None;
        Ok(None)
    }

    pub fn wait_until(&self, is_done: &dyn Fn() -> bool) -> anyhow::Result<()> {
        while !is_done() {
            self.state.check().and_then(|()| check_stop())?;
            std::thread::sleep(LOOK_EVERY / 10);
        }
        Ok(())
    }

    /// Tells the control plane that the server takes writes.
    pub fn declare(
        &mut self,
        activator: &Activator,
        mut opening: StartupProgress,
        begun: Instant,
    ) -> anyhow::Result<()> {
        let (state, host) = (self.state, self.state.host);
        opening.end_phase(&host.programs.name().to_lowercase());
        activator.await_check(&mut || state.check().and_then(|()| check_stop()))?;
        declare_ready(self, &host.control, state.volume.volume(), state.timeline)?;
        let (port, ms) = (host.config.port, begun.elapsed().as_millis());
        tracing::info!(port, epoch = self.epoch(), ms, "ready for writes");
        opening.report();
        Ok(directory::sweep_later(&host.config.dir)?)
    }

    pub fn serve(&mut self) -> anyhow::Result<End> {
        lock(self.vitals).excuse(Instant::now());
        supervise(self)
    }

    fn terminate(&mut self) {
        self.server.terminate();
        let (begun, limit) = (Instant::now(), self.state.host.programs.dialect().stops_within);
        while self.server.exit().is_none() && begun.elapsed() < limit && !self.is_cut_off() {
            std::thread::sleep(LOOK_EVERY);
        }
    }

    fn is_cut_off(&self) -> bool {
        self.state.volume.lease_is_over() || self.state.volume.is_unanswered()
    }

    /// A server whose replies or syncs are being held is not at fault.
    fn hangs(&self) -> bool {
        let mut vitals = lock(self.vitals);
        if self.is_cut_off() || self.server.board.is_paused.load(Relaxed) {
            vitals.excuse(Instant::now());
        }
        vitals.hangs(Lsn(self.server.board.durable()), Instant::now())
    }
}

impl WriterServer for Watch<'_> {
    const NAME: &'static str = "the database server";

    fn name(&self) -> &'static str {
        self.state.host.programs.name()
    }

    fn epoch(&self) -> u64 {
        self.state.volume.epoch().0
    }

    fn set_state(&self, state: InstanceState) {
        *lock(&self.state.phase) = state.name();
    }

    fn watch(&mut self) -> Option<String> {
        self.server.board.is_paused.store(!region::may_commit(), Relaxed);
        self.state.host.show(&self.server.board);
        std::thread::sleep(LOOK_EVERY);
        self.server.exit().map(|status| status.to_string())
    }

    fn check(&self) -> anyhow::Result<()> {
        self.state.check()
    }

    fn hang(&mut self) -> Option<&'static str> {
        self.hangs().then_some("no reply to health checks, nothing written")
    }

    fn is_to_retire(&self) -> bool {
        self.state.retire.load(Relaxed)
    }

    fn is_lease_over(&self) -> bool {
        self.state.volume.lease_is_over()
    }

    fn is_unanswered(&self) -> bool {
        self.state.volume.is_unanswered()
    }

    fn durable(&self) -> Lsn {
        Lsn(self.server.board.durable())
    }

    fn shut_down(&mut self, _: StopReason) -> anyhow::Result<()> {
        self.terminate();
        Ok(())
    }
}
