//! Runs the daemon's SQL in every database of a writer, through a background worker (`shim` L52).

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::socket_peercred;
use rustix::process::{Signal, kill_process};
use seam::name::GLOBAL_TABLESPACE;

use crate::daemon::host::Host;
use crate::ingest::state::Shared;
use crate::server::worker::Worker;

const LOOK_EVERY: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
const STARTS_WITHIN: Duration = Duration::from_secs(30);
const ENDS_WITHIN: Duration = Duration::from_secs(120);
/// PostgreSQL waits five seconds for other processes to leave a database.
const BRIEF_WITHIN: Duration = Duration::from_secs(3);
/// The previous worker may keep its slot for a moment after it has answered.
const SLOT_FREE_WITHIN: Duration = Duration::from_secs(1);
const SLOT_POLL_EVERY: Duration = Duration::from_millis(5);

/// An instance has one socket for scripts.
static TURN: Mutex<()> = Mutex::new(());

/// See the module's description.
pub(crate) struct Scripts {
    worker: Worker,
    shared: Arc<Shared>,
}

impl Scripts {
    pub fn new(host: &Host<'_>, shared: Arc<Shared>) -> Scripts {
        Scripts { worker: host.server.worker(), shared }
    }

    /// Runs `script` in each database that is not in `done`, and adds it there. `take` gets what the script has left in
    /// `sixfold.script_result`, and returns the ids of the databases that exist according to it.
    pub fn run_everywhere(
        &self,
        script: &str,
        done: &mut BTreeSet<u32>,
        may_go_on: &dyn Fn() -> bool,
        mut take: impl FnMut(&str) -> anyhow::Result<BTreeSet<u32>>,
    ) -> anyhow::Result<()> {
        // Directories may outlive their databases.
        let mut databases: BTreeSet<u32> = {
            let router = self.shared.router();
            let directories = router.catalog.databases().keys();
            directories
                .filter(|(space, _)| *space != GLOBAL_TABLESPACE)
                .map(|(_, oid)| *oid)
                .collect()
        };
        let (mut tried, mut failures) = (done.clone(), Vec::new());
        while let Some(database) = databases.difference(&tried).next().copied() {
            tried.insert(database);
            match run(&self.worker, script, database, may_go_on).and_then(|result| take(&result)) {
                Ok(now) => {
                    done.insert(database);
                    databases = now;
                }
                Err(error) if may_go_on() => failures.push((database, error)),
                Err(error) => return Err(error),
            }
        }
        let failure = failures.into_iter().find(|(of, _)| databases.contains(of));
        failure
            .map_or(Ok(()), |(database, error)| Err(error.context(format!("database {database}"))))
    }
}

/// Runs `script` in one database; returns what it has left in `sixfold.script_result`.
pub(crate) fn run(
    worker: &Worker,
    script: &str,
    database: u32,
    may_go_on: &dyn Fn() -> bool,
) -> anyhow::Result<String> {
    run_and_stay(worker, script, database, may_go_on, |result, _| Ok(result))
}

/// [`run`] for a script that users must not notice. Its worker is ended before `CREATE DATABASE` or `DROP DATABASE`
/// would give up waiting for it, also if it waits for a lock.
pub(crate) fn run_briefly(
    worker: &Worker,
    script: &str,
    database: u32,
    may_go_on: &dyn Fn() -> bool,
) -> anyhow::Result<String> {
    exchange(worker, (script, database), true, may_go_on, |result, _| Ok(result))
}

/// [`run`], after which the worker stays while `then` has its connection.
pub(crate) fn run_and_stay<T>(
    worker: &Worker,
    script: &str,
    database: u32,
    may_go_on: &dyn Fn() -> bool,
    then: impl FnOnce(String, UnixStream) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    exchange(worker, (script, database), false, may_go_on, then)
}

fn exchange<T>(
    worker: &Worker,
    (script, database): (&str, u32),
    is_brief: bool,
    may_go_on: &dyn Fn() -> bool,
    then: impl FnOnce(String, UnixStream) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    ensure!(may_go_on(), "the server is stopping");
    let instance = worker.instance()?;
    let listener = super::listen(&instance, &instance.script_socket())?;
    let mut connection = start_worker(&listener, || worker.run_script(database), may_go_on)?;
    let fd = connection.as_raw_fd();
    let sent = seam::sql::send_text(fd, script.as_bytes());
    if is_brief {
        end_if_slow(&connection)?;
    }
    let length =
        sent.and_then(|()| seam::sql::receive_length(fd)).map_err(io::Error::from_raw_os_error);
    let mut result = vec![0; length.context("the background worker failed")?];
    connection.read_exact(&mut result)?;
    then(String::from_utf8_lossy(&result).into_owned(), connection)
}

/// Waits until the worker answers or closes its connection. While it has done neither, its process id is still its own.
fn end_if_slow(connection: &UnixStream) -> anyhow::Result<()> {
    let begun = Instant::now();
    while !matches!(poll(&mut [PollFd::new(connection, PollFlags::IN)], Some(&LOOK_EVERY)), Ok(1..))
    {
        if begun.elapsed() > BRIEF_WITHIN {
            kill_process(socket_peercred(connection)?.pid, Signal::TERM)?;
            bail!("the background worker took too long, and was ended");
        }
    }
    Ok(())
}

/// Registers a background worker, and waits for its connection.
pub(crate) fn start_worker(
    listener: &UnixListener,
    register: impl Fn() -> anyhow::Result<()>,
    may_go_on: &dyn Fn() -> bool,
) -> anyhow::Result<UnixStream> {
    let begun = Instant::now();
    while let Err(error) = register() {
        let is_final = error.downcast_ref().and_then(io::Error::raw_os_error) == Some(libc::ENOSPC);
        if is_final || begun.elapsed() > SLOT_FREE_WITHIN || !may_go_on() {
            return Err(error);
        }
        std::thread::sleep(SLOT_POLL_EVERY);
    }
    while poll(&mut [PollFd::new(listener, PollFlags::IN)], Some(&LOOK_EVERY))? == 0 {
        ensure!(may_go_on(), "the server is stopping");
        ensure!(begun.elapsed() < STARTS_WITHIN, "the background worker did not start");
    }
    let (connection, _) = listener.accept()?;
    connection.set_read_timeout(Some(ENDS_WITHIN))?;
    Ok(connection)
}
