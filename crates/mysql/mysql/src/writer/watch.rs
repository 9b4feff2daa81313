//! The main thread while a writer has a server: declares it ready, and decides when it ends.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use daemon::activation::Activator;
use daemon::role::End;
use daemon::signals::{asked_to_stop, check_stop};
use daemon::{HangDetector, StartupProgress, directory, region};
use registry::WriterReady;
use types::Lsn;
use volume::patiently;

use super::state::WriterState;
use crate::catalog::lock;
use crate::server::Server;

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A server that takes longer to shut down is killed, which loses nothing.
const STOP_WITHIN: Duration = Duration::from_secs(5);

pub struct Watch<'a> {
    pub state: &'a WriterState<'a>,
    pub server: Server,
    pub vitals: &'a Mutex<HangDetector>,
}

impl Watch<'_> {
    /// Waits until the server takes writes, and tells the control plane.
    pub fn declare(
        &mut self,
        activator: &Activator,
        mut opening: StartupProgress,
        begun: Instant,
    ) -> anyhow::Result<()> {
        let (state, host) = (self.state, self.state.host);
        self.server.wait_ready(&mut || state.check().and_then(|()| check_stop()))?;
        opening.end_phase("mariadb");
        activator.await_check(&mut || state.check().and_then(|()| check_stop()))?;
        let ready = WriterReady { epoch: state.volume.epoch().0, timeline: state.timeline };
        let give_up = || asked_to_stop() || state.has_failed();
        let declared = patiently("declare the writer ready", &give_up, || {
            host.control.writer_ready(state.volume.volume(), &ready)
        });
        state.check().and(declared)?;
        *lock(&state.phase) = "ready";
        let (port, ms) = (host.config.port, begun.elapsed().as_millis());
        tracing::info!(port, epoch = ready.epoch, ms, "ready for writes");
        opening.report();
        Ok(directory::sweep_later(&host.config.dir)?)
    }

    pub fn serve(&mut self) -> anyhow::Result<End> {
        let epoch = self.state.volume.epoch().0;
        lock(self.vitals).excuse(Instant::now());
        let end = loop {
            self.server.board.is_paused.store(!region::may_commit(), Relaxed);
            self.state.host.show(&self.server.board);
            std::thread::sleep(LOOK_EVERY);
            self.state.check()?;
            if let Some(status) = self.server.exit() {
                tracing::error!(%status, "MariaDB exited unexpectedly");
                return Ok(End::Free { state: "idle", epoch });
            }
            if self.hangs() {
                tracing::error!(
                    "MariaDB is hung (no reply to health checks, nothing written); killing it"
                );
                return Ok(End::Free { state: "idle", epoch });
            }
            if asked_to_stop() {
                break End::Asked;
            }
            if self.state.retire.load(Relaxed) {
                tracing::info!("stepping down so that another instance can be promoted");
                break End::Free { state: "retired", epoch };
            }
        };
        *lock(&self.state.phase) = "stopping";
        self.server.terminate();
        let begun = Instant::now();
        while self.server.exit().is_none() && begun.elapsed() < STOP_WITHIN && !self.is_cut_off() {
            std::thread::sleep(LOOK_EVERY);
        }
        Ok(end)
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
