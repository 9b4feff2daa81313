//! Keeps a question open with the daemon of each server that a pool may use, and asks for fresh readings (`compute` D400, D401).

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, Weak};
use std::thread::Thread;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use env::lock;
use registry::daemons::{Daemon, DaemonError};
use registry::pool_access::{
    Access, Answer, CONFIRM_PATH, Confirm, Confirmation, QUESTION_PATH, Question,
};

use crate::seats::Seats;

const ANSWERS_WITHIN: Duration = Duration::from_secs(8);
const RETRY_AFTER: Duration = Duration::from_millis(100);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// A pool that is still leaving a server asks again so often, in case that stays after all.
const ASK_EVERY: Duration = Duration::from_millis(50);
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// A stopping server whose daemon has gone is avoided for so long. By then the control plane has told the router.
const AVOIDED_FOR: Duration = Duration::from_secs(3);

/// Who may log in to a server, with every change that was in force `at` that time.
#[derive(Clone)]
pub(super) struct Reading {
    pub at: Instant,
    /// The same for the same content.
    pub number: u64,
    pub access: Arc<Access>,
}

pub(super) const NO_DAEMON: &str = "the control plane has not said where its daemon is";

/// What one daemon has said.
#[derive(Default)]
struct Heard {
    is_stopping: bool,
    is_writer: bool,
    /// The supervisor has had the pool's listener avoid the server.
    is_avoided: bool,
    /// What it has sent unasked, and when. That is no proof of being current.
    access: Option<(u64, Arc<Access>)>,
    changed_at: Option<Instant>,
    /// When it last answered, if it runs release 0.4.0 and cannot be asked for a reading.
    outdated_at: Option<Instant>,
    /// Takes the time from which a reading is needed. Absent until the daemon has said that it can be asked.
    requests: Option<SyncSender<Instant>>,
    reading: Option<Reading>,
    /// Why requests fail, and since when.
    failure: Option<(String, Instant)>,
    /// The last request got no answer at all.
    is_unreachable: bool,
}

impl Heard {
    fn fail(&mut self, why: String) {
        let since = self.failure.take().map_or_else(Instant::now, |(_, since)| since);
        self.failure = Some((why, since));
    }
}

/// The threads, each of which ends with its entry.
pub(super) struct Daemons {
    pool: u64,
    replicas_only: bool,
    seats: Arc<Seats>,
    /// By the addresses of the server and of its daemon.
    heard: BTreeMap<(String, String), Arc<Mutex<Heard>>>,
    /// A server that its region has announced without a daemon, as release 0.4.0 does.
    pub outdated_writer: Option<String>,
}

impl Daemons {
    pub fn new(seats: Arc<Seats>) -> Daemons {
        Daemons {
            pool: registry::token(),
            replicas_only: false,
            seats,
            heard: BTreeMap::new(),
            outdated_writer: None,
        }
    }

    /// Follows exactly these. The calling thread is unparked by their news.
    pub fn follow(&mut self, daemons: &BTreeMap<String, String>, replicas_only: bool) {
        // The open questions have the old setting, and would not be answered at a promotion.
        if std::mem::replace(&mut self.replicas_only, replicas_only) != replicas_only {
            self.heard.clear();
        }
        self.heard.retain(|(server, daemon), _| daemons.get(server) == Some(daemon));
        for (server, daemon) in daemons {
            let key = (server.clone(), daemon.clone());
            if self.heard.contains_key(&key) {
                continue;
            }
            let heard = Arc::default();
            let follower = Follower {
                pool: self.pool,
                replicas_only,
                server: server.clone(),
                daemon: daemon.clone(),
                seats: Arc::clone(&self.seats),
                heard: Arc::downgrade(&heard),
                supervisor: std::thread::current(),
            };
            match std::thread::Builder::new()
                .name("pool-daemon".to_owned())
                .spawn(move || follower.run())
            {
                Ok(_) => drop(self.heard.insert(key, heard)),
                Err(error) => tracing::warn!(%error, "cannot start a thread"),
            }
        }
    }

    /// Calls `avoid` with the servers that are stopping.
    pub fn avoid_stopping(&self, avoid: impl FnOnce(Vec<String>)) {
        let stopping: Vec<_> =
            self.heard.iter().filter(|(_, heard)| lock(heard).is_stopping).collect();
        avoid(stopping.iter().map(|((server, _), _)| server.clone()).collect());
        for (_, heard) in stopping {
            let heard = &mut *lock(heard);
            heard.is_avoided = heard.is_stopping;
        }
    }

    /// What this server's daemon has told last, with its number.
    pub fn access(&self, server: &str) -> Option<(u64, Arc<Access>)> {
        lock(self.of(server)?).access.clone()
    }

    pub fn follows(&self, server: &str) -> bool {
        self.of(server).is_some()
    }

    pub fn is_outdated(&self, server: &str) -> bool {
        self.outdated_writer.as_deref() == Some(server)
    }

    pub fn is_unreachable(&self, server: &str) -> bool {
        self.of(server).is_some_and(|heard| lock(heard).is_unreachable)
    }

    pub fn is_writer(&self, server: &str) -> bool {
        self.of(server).is_some_and(|heard| lock(heard).is_writer)
    }

    pub fn failure(&self, server: &str) -> Option<(String, Instant)> {
        lock(self.of(server)?).failure.clone()
    }

    /// When any daemon last reported a change.
    pub fn changed_at(&self) -> Option<Instant> {
        self.heard.values().filter_map(|heard| lock(heard).changed_at).max()
    }

    /// The latest reading of this server. If that is from before `since`, a new one is asked for, which unparks the calling thread.
    pub fn reading(&self, server: &str, since: Instant) -> Option<Reading> {
        let heard = lock(self.of(server)?);
        if heard.outdated_at.is_some_and(|at| at.elapsed() < ANSWERS_WITHIN) {
            let (number, access) = heard.access.clone()?;
            return Some(Reading { at: Instant::now(), number, access });
        }
        let is_needed = heard.failure.is_some()
            || heard.reading.as_ref().is_none_or(|reading| reading.at < since);
        if let Some(requests) = heard.requests.as_ref().filter(|_| is_needed) {
            requests.try_send(since).ok(); // one is under way
        }
        heard.reading.clone()
    }

    fn of(&self, server: &str) -> Option<&Mutex<Heard>> {
        self.heard.iter().find(|((address, _), _)| address == server).map(|(_, heard)| &**heard)
    }
}

#[derive(Clone)]
struct Follower {
    pool: u64,
    replicas_only: bool,
    server: String,
    daemon: String,
    seats: Arc<Seats>,
    heard: Weak<Mutex<Heard>>,
    supervisor: Thread,
}

impl Follower {
    fn run(self) {
        let daemon = Daemon::at(&self.daemon, ANSWERS_WITHIN);
        let mut has_failed = false;
        let mut answered = Instant::now();
        while let Some(question) = self.question() {
            let answer = daemon.post::<Answer>(QUESTION_PATH, &question);
            let Some(shared) = self.heard.upgrade() else { return };
            let mut heard = lock(&shared);
            if std::mem::replace(&mut has_failed, answer.is_err()) && !has_failed {
                heard.failure = None;
            }
            heard.is_unreachable = matches!(answer, Err(DaemonError::Unreachable(_)));
            match answer {
                Ok(answer) => {
                    answered = Instant::now();
                    self.take(answer, &mut heard);
                }
                Err(error) => {
                    tracing::debug!(%error, server = self.server, "no news for a pool");
                    heard.is_stopping &= answered.elapsed() < AVOIDED_FOR;
                    heard.is_writer &= answered.elapsed() < AVOIDED_FOR;
                    heard.fail(format!("{error} (at {})", self.daemon));
                }
            }
            heard.is_avoided &= heard.is_stopping;
            drop(heard);
            self.supervisor.unpark();
            if has_failed {
                std::thread::sleep(RETRY_AFTER);
            }
        }
    }

    fn take(&self, answer: Answer, heard: &mut Heard) {
        (heard.is_stopping, heard.is_writer) = (answer.is_stopping, answer.is_writer);
        heard.outdated_at = (!answer.can_confirm).then(Instant::now);
        if let Some((number, access)) = answer.access {
            heard.access = Some((number, Arc::new(access)));
            heard.changed_at = Some(Instant::now());
        }
        if answer.can_confirm && heard.requests.is_none() {
            let (sender, requests) = sync_channel(1);
            let own = self.clone();
            let thread = std::thread::Builder::new().name("pool-reading".to_owned());
            match thread.spawn(move || own.serve_requests(&requests)) {
                Ok(_) => heard.requests = Some(sender),
                Err(error) => heard.fail(format!("cannot start a thread: {error}")),
            }
        }
    }

    fn serve_requests(&self, requests: &Receiver<Instant>) {
        let daemon = Daemon::at(&self.daemon, ANSWERS_WITHIN);
        let mut latest = None;
        for since in requests {
            let outcome = confirm(&daemon, latest.as_ref(), since);
            let Some(shared) = self.heard.upgrade() else { return };
            match outcome {
                Ok(reading) => {
                    latest = Some(reading);
                    let mut heard = lock(&shared);
                    (heard.reading, heard.failure) = (latest.clone(), None);
                }
                Err(error) => {
                    lock(&shared).is_unreachable =
                        matches!(error.downcast_ref(), Some(DaemonError::Unreachable(_)));
                    lock(&shared).fail(format!("{error} (at {})", self.daemon));
                    std::thread::sleep(ASK_AGAIN_AFTER);
                }
            }
            // The supervisor asks again if this reading is not enough.
            requests.try_recv().ok();
            self.supervisor.unpark();
        }
    }

    /// Waits a moment for the pool to leave a stopping server. `None` once the daemon is no longer followed.
    fn question(&self) -> Option<Question> {
        let begun = Instant::now();
        loop {
            let shared = self.heard.upgrade()?;
            let heard = lock(&shared);
            let (is_stopping, is_avoided) = (heard.is_stopping, heard.is_avoided);
            let access = heard.access.as_ref().map_or(0, |(number, _)| *number);
            drop(heard);
            let has_left = is_avoided && !self.seats.has_any_at(&self.server);
            if !is_stopping || has_left || begun.elapsed() > ASK_EVERY {
                return Some(Question {
                    pool: self.pool,
                    replicas_only: self.replicas_only,
                    is_stopping,
                    has_left,
                    access,
                });
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }
}

fn confirm(daemon: &Daemon, known: Option<&Reading>, since: Instant) -> anyhow::Result<Reading> {
    let asked = Instant::now();
    // A reading that only just qualifies would have to be renewed at once.
    let age_ms_max = u32::try_from(since.elapsed().as_millis() / 2)?;
    let request = Confirm { known: known.map_or(0, |known| known.number), age_ms_max };
    let Confirmation { age_ms, number, access } = daemon.post(CONFIRM_PATH, &request)?;
    let unchanged =
        known.filter(|known| known.number == number).map(|known| Arc::clone(&known.access));
    Ok(Reading {
        at: asked
            .checked_sub(Duration::from_millis(age_ms.into()))
            .context("its reading is too old")?,
        number,
        access: access.map(Arc::new).or(unchanged).context("its answer is incomplete")?,
    })
}
