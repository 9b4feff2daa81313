//! An instance's heartbeats in one role, from a thread that does nothing else.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use compute::daemon::region;
use registry::{Client, HeartbeatAnswer, InstanceHeartbeat, ProblemCode};
use types::REPLICA_BEHIND_BYTES_MAX;
use volume::VolumeState;

use crate::catalog::lock;

const BEAT_EVERY: Duration = Duration::from_millis(250);
/// Between two heartbeats whose answers wait for news.
const BREATH: Duration = Duration::from_millis(50);

struct Shared {
    control: Client,
    beat: Mutex<InstanceHeartbeat>,
    answer: Mutex<HeartbeatAnswer>,
    /// An answer that ends the role.
    refusal: Mutex<Option<registry::Error>>,
    writing: OnceLock<Arc<VolumeState>>,
    is_over: AtomicBool,
}

/// Stops when dropped, without waiting for a control plane that may not answer.
pub struct Heartbeats {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Heartbeats {
    /// Continues after a first heartbeat and its answer.
    pub fn start(
        control: &Client,
        beat: InstanceHeartbeat,
        answer: HeartbeatAnswer,
    ) -> std::io::Result<Heartbeats> {
        let pause = if beat.wait_ms > 0 { BREATH } else { BEAT_EVERY };
        let shared = Arc::new(Shared {
            control: control.clone(),
            beat: Mutex::new(beat),
            answer: Mutex::new(answer),
            refusal: Mutex::default(),
            writing: OnceLock::new(),
            is_over: AtomicBool::new(false),
        });
        let own = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("heartbeat".to_owned()).spawn(move || {
            while !own.is_over.load(SeqCst) {
                own.send();
                std::thread::park_timeout(pause);
            }
        })?;
        Ok(Heartbeats { shared, thread: Some(thread) })
    }

    /// Changes what the next heartbeat says.
    pub fn set(&self, change: impl FnOnce(&mut InstanceHeartbeat)) {
        change(&mut lock(&self.shared.beat));
    }

    /// Reports a new state at once.
    pub fn set_state(&self, state: &str) {
        self.set(|beat| state.clone_into(&mut beat.state));
        self.thread.iter().for_each(|thread| thread.thread().unpark());
    }

    /// From now on heartbeats report this writer's positions, and their answers renew its lease.
    pub fn report_on(&self, state: &Arc<VolumeState>) {
        self.shared.writing.get_or_init(|| Arc::clone(state));
    }

    /// The latest answer.
    pub fn answer(&self) -> HeartbeatAnswer {
        lock(&self.shared.answer).clone()
    }

    /// Fails once the control plane has refused this instance.
    pub fn check(&self) -> Result<(), registry::Error> {
        lock(&self.shared.refusal).take().map_or(Ok(()), Err)
    }

    /// Reports that the instance has stopped.
    pub fn finish(mut self) {
        self.shared.is_over.store(true, SeqCst);
        self.set(|beat| beat.wait_ms = 0);
        self.set_state("stopped");
        if self.thread.take().is_some_and(|thread| thread.join().is_ok()) {
            self.shared.send();
        }
    }
}

impl Drop for Heartbeats {
    fn drop(&mut self) {
        self.shared.is_over.store(true, SeqCst);
    }
}

impl Shared {
    fn send(&self) {
        let (mut beat, writing) = (lock(&self.beat).clone(), self.writing.get());
        if let Some(state) = writing {
            let positions = state.positions();
            (beat.vcl, beat.vdl) = (Some(positions.vcl), Some(positions.vdl.end));
            beat.low_water_mark = Some(positions.low_water);
            beat.shipped_bytes_per_copy = Some(state.shipped());
            (beat.filled, beat.seen) = (state.filled(), state.seen());
            beat.unanswered = state.is_unanswered();
        }
        let asked = Instant::now();
        match region::heartbeat(&self.control, &beat) {
            Ok(answer) => {
                if let Some(state) = writing.filter(|state| state.epoch().0 >= answer.epoch) {
                    state.confirm(asked);
                    state.set_hold(answer.hold);
                }
                *lock(&self.answer) = answer;
            }
            Err(error) if error.is_fenced() || error.code() == Some(ProblemCode::InUse) => {
                *lock(&self.refusal) = Some(error);
            }
            Err(error) => {
                tracing::debug!(%error, "no heartbeat");
                // The control plane would not let replicas hold back more than this either.
                let behind = |state: &&Arc<VolumeState>| state.vdl().end.bytes_since(state.hold());
                if let Some(state) =
                    writing.filter(|state| behind(state) > REPLICA_BEHIND_BYTES_MAX)
                {
                    state.set_hold(None);
                }
            }
        }
    }
}
