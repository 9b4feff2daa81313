//! The sessions of a writer that is being replaced: each must end, and none may read what its successor has changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

/// Three times the promised limit, since other tests share the CPU.
const END_WITHIN: Duration = Duration::from_secs(90);
const REST: Duration = Duration::from_millis(100);

/// A session with either engine.
pub trait Session: Send + 'static {
    /// Runs a statement, and returns its first value.
    ///
    /// # Errors
    /// When the statement or the connection fails.
    fn run(&mut self, sql: &str) -> Result<Option<String>>;
}

impl Session for postgres::Client {
    fn run(&mut self, sql: &str) -> Result<Option<String>> {
        Ok(self.simple_query(sql)?.iter().find_map(|message| match message {
            postgres::SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        }))
    }
}

impl Session for mywire::Client<std::net::TcpStream> {
    fn run(&mut self, sql: &str) -> Result<Option<String>> {
        Ok(self.query(sql)?.value().map(str::to_owned))
    }
}

/// See the module's description.
pub struct OldSessions {
    is_replaced: Arc<AtomicBool>,
    /// Each thread returns when its session has ended, and whether it read an old value.
    threads: Vec<(String, JoinHandle<(Instant, bool)>)>,
}

impl OldSessions {
    /// Creates the tables.
    ///
    /// # Errors
    /// When the server refuses.
    pub fn prepare(session: &mut impl Session) -> Result<OldSessions> {
        for sql in [
            "create table if not exists filler (n int)",
            "create table if not exists mark (n int)",
            "delete from mark",
            "insert into mark values (0)",
        ] {
            session.run(sql)?;
        }
        Ok(OldSessions { is_replaced: Arc::default(), threads: Vec::new() })
    }

    /// Opens a session that keeps writing, and one that reads only after the failover.
    ///
    /// # Errors
    /// When one cannot be opened.
    pub fn open<S: Session>(&mut self, way: &str, connect: impl Fn() -> Result<S>) -> Result<()> {
        let (mut writing, mut reading) = (connect()?, connect()?);
        reading.run("select n from mark")?;
        let write = move || {
            while writing.run("insert into filler values (1)").is_ok() {
                std::thread::sleep(REST);
            }
            (Instant::now(), false)
        };
        let is_replaced = Arc::clone(&self.is_replaced);
        let read = move || {
            while !is_replaced.load(SeqCst) {
                std::thread::sleep(REST);
            }
            let is_old = reading.run("select n from mark").is_ok();
            (Instant::now(), is_old)
        };
        self.threads.push((format!("writing {way}"), std::thread::spawn(write)));
        self.threads.push((format!("reading {way}"), std::thread::spawn(read)));
        Ok(())
    }

    /// Commits on the new writer, and waits for the end of all old sessions. Returns how long that took.
    ///
    /// # Errors
    /// When one goes on, or has read an old value.
    pub fn check_ended(self, successor: &mut impl Session) -> Result<Duration> {
        successor.run("update mark set n = 1")?;
        self.is_replaced.store(true, SeqCst);
        let (replaced, mut longest) = (Instant::now(), Duration::ZERO);
        for (name, thread) in self.threads {
            while !thread.is_finished() {
                ensure!(replaced.elapsed() < END_WITHIN, "the session {name} still hangs");
                std::thread::sleep(REST);
            }
            let (ended, is_old) = thread.join().ok().context("a session panicked")?;
            ensure!(!is_old, "the session {name} has read an old value");
            longest = longest.max(ended.saturating_duration_since(replaced));
        }
        Ok(longest)
    }
}
