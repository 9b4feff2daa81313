//! One server of a replica: it starts on a pin, in a directory of its own, and follows the binary log from there.

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use types::Lsn;

use super::binlog::FIRST_EVENT_AT;
use super::feed::{Feed, Sockets};
use super::pin::Pinned;
use super::policy::{Trend, WastedStart};
use super::retire;
use super::stream::{self, Stream};
use super::tail::Tail;
use crate::catalog::lock;
use crate::create::random_password;
use crate::dialect::{Reader, Source};
use crate::host::Host;
use crate::layout;
use crate::progress::Progress;
use crate::server::{Predecessor, Reconnecting, Role, Server};
use crate::storage::Members;

const ASK_EVERY: Duration = Duration::from_millis(50);
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// A server that drains gives back all but this much of its buffer pool, or an eighth.
const BUFFER_BYTES_KEPT: u64 = 128 << 20;

/// Marks an error that another try would repeat.
#[derive(Debug)]
pub struct CannotStart;

impl std::fmt::Display for CannotStart {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("cannot start the replica")
    }
}

/// A directory that is deleted when this is dropped.
pub struct Home(PathBuf);

impl Drop for Home {
    fn drop(&mut self) {
        let path = self.0.clone();
        // Otherwise the instance's next role deletes it.
        std::thread::Builder::new().spawn(|| std::fs::remove_dir_all(path)).ok();
    }
}

/// Dropping it ends the server and its threads.
pub struct Follower {
    pub server: Server,
    pub pin: Lsn,
    pub started: Instant,
    /// What its successor needs to take over its cache.
    pub cache: Predecessor,
    pub progress: Arc<Mutex<Progress>>,
    /// How long its start took.
    pub start_time: Duration,
    pub wasted_start: WastedStart,
    pub trend: Mutex<Trend>,
    reader: &'static Reader,
    sockets: Arc<Sockets>,
    pub home: Arc<Home>,
}

impl Follower {
    /// `check` ends the wait with its error.
    pub fn start(
        host: &Host<'_>,
        (pinned, members): (Pinned, &Arc<Members>),
        predecessor: Option<Predecessor>,
        check: &(dyn Fn() -> anyhow::Result<()> + Sync),
    ) -> anyhow::Result<Follower> {
        let (begun, number) = (Instant::now(), host.servers_started.fetch_add(1, Relaxed));
        let Pinned { at, innodb_lsn, storage } = pinned;
        let tail = Tail::open(&storage)?;
        let home = Home(layout::make_home(&host.config.dir, number)?);
        let log = (innodb_lsn, host.settings.log_bytes);
        let layout = layout::build(&home.0, &storage, log, &|| check().is_err())?;
        let (mut server, _) =
            Server::start(host, &storage, layout, (Role::Replica(number), predecessor))
                .context(CannotStart)?;
        server.board.set_lease(Duration::MAX);
        match server.wait_ready(&mut || check()) {
            // MySQL looks at some of its options only after it has recovered.
            Err(error) if !server.board.has_recovered.load(Relaxed) || server.exit().is_some() => {
                return Err(error.context(CannotStart));
            }
            started => started?,
        }
        let progress = Arc::new(Mutex::new(Progress::new(at, tail.place(), Instant::now())));
        let (sockets, port) = Sockets::listen().context("cannot listen on 127.0.0.1")?;
        let (data, inspector) = (home.0.join(layout::DATA), server.inspector.clone());
        let follower = Follower {
            server,
            pin: at,
            started: begun,
            cache: Predecessor { data, inspector, pin: at, innodb_lsn },
            progress,
            start_time: begun.elapsed(),
            wasted_start: WastedStart::default(),
            trend: Mutex::default(),
            reader: &host.programs.dialect().reader,
            sockets: Arc::new(sockets),
            home: Arc::new(home),
        };
        tracing::info!(pin = %at, ms = follower.start_time.as_millis(), "{} has started on the volume", host.programs.name());
        follower
            .follow(tail, Arc::clone(members), port, host.settings.changes_ddl())
            .map(|()| follower)
    }

    fn follow(
        &self,
        tail: Tail,
        members: Arc<Members>,
        port: u16,
        changes_ddl: bool,
    ) -> anyhow::Result<()> {
        let (sockets, password) = (Arc::clone(&self.sockets), random_password()?);
        // Recovery has committed exactly the transactions in the pinned binary log.
        let (position, file, reader) =
            (tail.splitter.position(), Stream::default().file(), self.reader);
        let source = Source {
            port,
            password: &password,
            file: &file,
            offset: FIRST_EVENT_AT,
            position: &position,
        };
        let start = (reader.start)(&source);
        let session = self.server.session();
        self.spawn("feed", move |progress, is_over| {
            Feed::accept(&sockets, (&password, session), reader, progress, is_over)?.run(
                tail,
                &members,
                changes_ddl,
            )
        })?;
        // Only recovery reads the writer's older logs.
        self.server.board.binlogs_missing_below.store(0, Relaxed);
        let (session, board) = (self.server.session(), Arc::clone(&self.server.board));
        let (progress, alive) = (Arc::clone(&self.progress), self.server.alive());
        let retire = move || retire::run(session, reader, &progress, &board, &alive);
        std::thread::Builder::new().name("retire".to_owned()).spawn(retire)?;
        let mut session = self.server.session();
        self.spawn("follow", move |progress, is_over| {
            let last_registered =
                |session: &mut Reconnecting| session.query(reader.last_registered?).ok();
            let registered = last_registered(&mut session);
            session.query(&start).context("cannot start replication")?;
            for round in (0u64..).take_while(|_| !is_over()) {
                ask_position(&mut session, reader, progress)?;
                if round.is_multiple_of(8) {
                    let is_same = last_registered(&mut session) == registered;
                    ensure!(is_same, "rows that are versioned by transaction got other numbers");
                }
                std::thread::sleep(ASK_EVERY);
            }
            Ok(())
        })
    }

    /// An error of the work means that the server follows no more.
    fn spawn(
        &self,
        name: &str,
        work: impl FnOnce(&Mutex<Progress>, &dyn Fn() -> bool) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let (progress, alive): (_, Weak<()>) = (Arc::clone(&self.progress), self.server.alive());
        std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            let is_over = || alive.strong_count() == 0 || lock(&progress).stopped.is_some();
            if let Err(error) = work(&progress, &is_over) {
                lock(&progress).stop(format!("{error:#}"), Instant::now());
            }
        })?;
        Ok(())
    }

    pub fn lag(&self) -> Option<Duration> {
        lock(&self.progress).lag(Instant::now())
    }

    /// Tells its sessions how far it is (rule M20).
    pub fn show_lag(&self, region_behind: Option<Duration>) {
        let (progress, board, now) = (lock(&self.progress), &self.server.board, Instant::now());
        let lag = progress.lag(now);
        let silence = || now.duration_since(progress.polled.unwrap_or(self.started));
        let shown = lag.unwrap_or_else(silence) + region_behind.unwrap_or_default();
        board.lag_ms.store(shown.as_millis() as u64, Relaxed);
        board.is_lag_unknown.store(lag.is_none() || region_behind.is_some(), Relaxed);
        board.has_stopped.store(progress.stopped.is_some(), Relaxed);
    }

    /// Repeats what users have set with `SET GLOBAL` on the server that this one replaces.
    pub fn inherit_settings(&self, old: &Follower) -> Result<(), mywire::Error> {
        let changed =
            old.server.session().within(ANSWER_WITHIN).query(self.reader.changed_settings)?;
        let mut session = self.server.session().within(ANSWER_WITHIN);
        let own = self
            .reader
            .all_settings
            .map(|query| session.query(query))
            .transpose()?
            .unwrap_or_default();
        let settings =
            changed.rows.into_iter().filter(|row| !own.rows.contains(row)).flatten().flatten();
        let outcomes: Vec<_> =
            settings.map(|setting| session.query(&format!("SET GLOBAL {setting}"))).collect();
        outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
    }

    /// Makes room in memory for its successor, in the background.
    pub fn shrink(&self) {
        let (mut session, size) = (self.server.session(), "@@innodb_buffer_pool_size");
        let shrink = format!(
            "SET GLOBAL innodb_buffer_pool_size = LEAST({size}, GREATEST({size} DIV 8, {BUFFER_BYTES_KEPT}))"
        );
        std::thread::Builder::new().spawn(move || session.query(&shrink)).ok(); // it then keeps its size
    }
}

fn ask_position(
    session: &mut Reconnecting,
    reader: &Reader,
    progress: &Mutex<Progress>,
) -> anyhow::Result<()> {
    let (was_connected, asked) = (lock(progress).polled.is_some(), Instant::now());
    let columns = &reader.status;
    let status = session.query(columns.query)?;
    let text = |column| status.get(column).unwrap_or_default();
    let applied = stream::position(text(columns.applied_file), text(columns.applied_offset));
    lock(progress).on_applied(applied.unwrap_or(0), asked);
    ensure!(text("Last_SQL_Errno") == "0", "replication failed: {}", text("Last_SQL_Error"));
    let is_reading = match text(columns.is_reading) {
        "Connecting" => !was_connected,
        state => state != "No",
    };
    ensure!(
        is_reading && text(columns.is_applying) == "Yes",
        "replication has stopped. {}",
        text("Last_IO_Error")
    );
    Ok(())
}
