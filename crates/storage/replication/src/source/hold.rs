//! Holds the log for one secondary: a thread moves it from the volume to a backlog, connected or not.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use backup::source::LiveCluster;
use types::Lsn;

use super::backlog::{Backlog, Entry};
use super::feed::{Feed, Found};
use super::stamps::Stamps;
use crate::message::Message;
use crate::{lock, spawn};

/// Between two polls of the volume: while it is written, while it is idle, and while no follower is connected.
const POLL_BUSY: Duration = Duration::from_millis(3);
const POLL_IDLE: Duration = Duration::from_millis(25);
const POLL_UNATTENDED: Duration = Duration::from_millis(200);
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// See the module's description. The thread ends when this is dropped.
pub(super) struct Hold {
    state: Mutex<State>,
    grown: Condvar,
    /// Whether a follower waits for the log.
    pub is_attended: AtomicBool,
}

struct State {
    /// `None` once it has been given up.
    backlog: Option<Backlog>,
    progress: Progress,
}

/// What the thread has found.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    pub durable: Lsn,
    pub groups: u32,
    /// The nodes no longer have the log after the backlog's end.
    pub is_forgotten: bool,
    pub problem: String,
}

impl Hold {
    pub fn start(
        mut feed: Feed<LiveCluster>,
        backlog: Backlog,
        stamps: Arc<Mutex<Stamps>>,
        region: &str,
    ) -> anyhow::Result<Arc<Hold>> {
        let state = Mutex::new(State { backlog: Some(backlog), progress: Progress::default() });
        let hold = Arc::new(Hold { state, grown: Condvar::new(), is_attended: false.into() });
        let (weak, region) = (Arc::downgrade(&hold), region.to_owned());
        spawn("hold", move || fill(&weak, &mut feed, &stamps, &region))?;
        Ok(hold)
    }

    pub fn covers(&self, position: Lsn) -> bool {
        lock(&self.state).backlog.as_ref().is_some_and(|backlog| backlog.covers(position))
    }

    /// Whether the log has a gap after what is held.
    pub fn is_forgotten(&self) -> bool {
        lock(&self.state).progress.is_forgotten
    }

    pub fn confirm(&self, position: Lsn) {
        lock(&self.state).backlog.iter_mut().for_each(|backlog| backlog.confirm(position));
    }

    /// Bytes in memory and on disk.
    pub fn bytes(&self) -> (usize, u64) {
        lock(&self.state).backlog.as_ref().map_or((0, 0), Backlog::bytes)
    }

    /// The messages after `position`; none if there are none within `timeout`.
    pub fn wait(&self, position: Lsn, timeout: Duration) -> anyhow::Result<(Vec<Entry>, Progress)> {
        let is_idle =
            |state: &mut State| state.backlog.as_ref().is_some_and(|of| of.end() == position);
        let waited = self.grown.wait_timeout_while(lock(&self.state), timeout, is_idle);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let backlog = state.backlog.as_ref().filter(|backlog| backlog.covers(position));
        let entries = backlog.context("the log is no longer held")?.after(position);
        if entries.is_err() {
            state.backlog = None;
        }
        Ok((entries?, state.progress.clone()))
    }
}

fn fill(hold: &Weak<Hold>, feed: &mut Feed<LiveCluster>, stamps: &Mutex<Stamps>, region: &str) {
    let (mut written, mut searched) = (Instant::now(), None);
    loop {
        // A stamp is taken from all groups, so it shows log that the polled ones know nothing of.
        let stamp = lock(stamps).last().filter(|stamp| stamp.bound > feed.position().end);
        let everywhere =
            stamp != searched && stamp.is_some() && written.elapsed() > POLL_UNATTENDED;
        searched = if everywhere { stamp } else { searched };
        telemetry::panic_point("replication-source");
        let found = feed.turn(everywhere);
        let Some(hold) = hold.upgrade() else { return };
        let mut state = lock(&hold.state);
        let State { backlog: Some(backlog), progress } = &mut *state else { return };
        (progress.durable, progress.groups) = (feed.durable(), feed.groups());
        progress.problem.clear();
        let mut pause = if written.elapsed() < IDLE_AFTER { POLL_BUSY } else { POLL_IDLE };
        match found {
            Ok(Found::Log(timeline, log)) => {
                let message = Message::Log(timeline, feed.groups(), log).encode();
                // Without spare capacity, which the backlog would not count.
                let message = message.into_boxed_slice().into();
                if let Err(error) = backlog.push((feed.position().end, message)) {
                    let error = format!("{error:#}");
                    tracing::warn!(
                        region,
                        error,
                        "giving up the log held for a region; it will be seeded again"
                    );
                    state.backlog = None;
                }
                hold.grown.notify_all();
                written = Instant::now();
                pause =
                    if feed.position().end < feed.durable() { Duration::ZERO } else { POLL_BUSY };
            }
            Ok(Found::Nothing) => {}
            Ok(Found::Forgotten) => {
                progress.is_forgotten = true;
                return;
            }
            Err(error) => (progress.problem, pause) = (format!("{error:#}"), POLL_UNATTENDED),
        }
        if !pause.is_zero() && !hold.is_attended.load(Ordering::Relaxed) {
            pause = POLL_UNATTENDED;
        }
        drop(state);
        drop(hold);
        std::thread::sleep(pause);
    }
}
