//! The client that writes numbered rows through a writer endpoint while a command runs.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use postgres::{Client, NoTls};

use super::model::rows::Attempt;

pub const TABLES: &str = "create table public.ledger(number bigint primary key);
                          create unlogged table public.scratch(number bigint)";
/// Far less than the WAL writer's delay, so that some asynchronous commits are never flushed yet.
const REST: Duration = Duration::from_millis(60);

pub fn connect(address: SocketAddr) -> Result<Client> {
    let mut config = postgres::Config::new();
    config.hostaddr(address.ip()).port(address.port()).user("postgres").dbname("postgres");
    config.connect(NoTls).with_context(|| format!("connect to {address}"))
}

/// A row number that this process has not used.
pub fn next_number() -> i64 {
    static NEXT: AtomicI64 = AtomicI64::new(1);
    NEXT.fetch_add(1, Ordering::SeqCst)
}

pub fn insert(session: &mut Client, number: i64) -> Result<()> {
    Ok(session.batch_execute(&format!("insert into public.ledger values ({number})"))?)
}

pub fn rows(session: &mut Client) -> Result<BTreeSet<i64>> {
    let rows = session.query("select number from public.ledger", &[])?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

struct Sent {
    number: i64,
    is_first_session: bool,
    sent: Instant,
    acknowledged: Option<Instant>,
}

pub struct Writer {
    is_asynchronous: bool,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Vec<Sent>>>,
}

impl Writer {
    /// Returns when the first row has been acknowledged.
    pub fn start(address: SocketAddr, is_asynchronous: bool) -> Result<Writer> {
        let open = move || -> Result<Client> {
            let mut session = connect(address)?;
            if is_asynchronous {
                session.batch_execute("set synchronous_commit = off")?;
            }
            Ok(session)
        };
        let mut session = open()?;
        let mut log = vec![send(&mut session, true)];
        log[0].acknowledged.context("the writer takes no row")?;
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let (mut session, mut is_first) = (Some(session), true);
            while !is_stopped.load(Ordering::SeqCst) {
                if let Some(mut open) = session.take().or_else(|| open().ok()) {
                    let sent = send(&mut open, is_first);
                    session = sent.acknowledged.map(|_| open);
                    is_first &= session.is_some();
                    log.push(sent);
                }
                std::thread::park_timeout(REST);
            }
            log
        });
        Ok(Writer { is_asynchronous, stop, thread: Some(thread) })
    }

    /// Stops, and says how each row relates to the moment at which the command was started.
    pub fn finish(mut self, (just_before, just_after): (Instant, Instant)) -> Vec<Attempt> {
        self.stop.store(true, Ordering::SeqCst);
        let thread = self.thread.take().expect("it is finished only once");
        thread.thread().unpark();
        let attempt = |sent: Sent| Attempt {
            number: sent.number,
            is_early: sent.sent <= just_after,
            was_durable: !self.is_asynchronous
                && sent.acknowledged.is_some_and(|at| at < just_before),
            is_first_session: sent.is_first_session,
            is_acknowledged: sent.acknowledged.is_some(),
        };
        thread.join().expect("the client does not panic").into_iter().map(attempt).collect()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

fn send(session: &mut Client, is_first_session: bool) -> Sent {
    let (number, sent) = (next_number(), Instant::now());
    let acknowledged = insert(session, number).ok().map(|()| Instant::now());
    Sent { number, is_first_session, sent, acknowledged }
}
