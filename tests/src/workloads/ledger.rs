//! Clients that write while things break, and remember exactly what was acknowledged to them.
//!
//! Every transaction puts the same number into two tables. Afterwards each acknowledged number must
//! be in both, and no number may be in only one.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use postgres::config::TargetSessionAttrs;
use postgres::{Client, NoTls};

/// After a longer pause, commits count as not resuming.
const PAUSE_MAX: Duration = Duration::from_secs(180);
/// A paced client's rest after each transaction.
const REST: Duration = Duration::from_millis(50);
/// How long paced clients keep their full speed after a test has waited for them.
const FULL_SPEED: Duration = Duration::from_millis(300);

/// A running set of clients.
pub struct Ledger {
    stop: Arc<AtomicBool>,
    /// From when on the clients rest between transactions; never, unless they are paced.
    rest_from: Arc<Mutex<Option<Instant>>>,
    clients: Vec<LedgerClient>,
}

struct LedgerClient {
    number: i32,
    acknowledged: Arc<AtomicU64>,
    errors: Arc<AtomicU64>,
    thread: JoinHandle<Vec<i64>>,
}

/// What the clients were promised, by client.
pub struct Promises {
    acknowledged: Vec<(i32, Vec<i64>)>,
    /// Statements that ended in an error.
    pub errors: u64,
}

impl Ledger {
    /// Creates the tables.
    ///
    /// # Errors
    /// When PostgreSQL refuses.
    pub fn create(client: &mut Client) -> Result<()> {
        client
            .batch_execute(
                "create table ledger_a(client int, number bigint, primary key(client, number));
                 create table ledger_b(client int, number bigint, filler text);
                 create index on ledger_b(client, number)",
            )
            .context("create the ledger")
    }

    /// Starts `count` clients of the server at `port`, with numbers from `first` on; each writes until
    /// stopped, connecting again whenever its connection breaks.
    #[must_use]
    pub fn start(port: u16, first: i32, count: i32) -> Ledger {
        Ledger::follow(&[port], first, count)
    }

    /// The same with clients of whichever server takes writes.
    #[must_use]
    pub fn follow(ports: &[u16], first: i32, count: i32) -> Ledger {
        Ledger::connecting(&to_writer(ports), first, count)
    }

    /// The same with clients that connect as told.
    #[must_use]
    pub fn connecting(config: &postgres::Config, first: i32, count: i32) -> Ledger {
        let stop = Arc::new(AtomicBool::new(false));
        let rest_from = Arc::new(Mutex::new(None));
        let clients = (first..first + count)
            .map(|number| {
                let (stop, acknowledged) = (Arc::clone(&stop), Arc::new(AtomicU64::new(0)));
                let errors = Arc::new(AtomicU64::new(0));
                let (seen, failed) = (Arc::clone(&acknowledged), Arc::clone(&errors));
                let (at, rest_from) = (config.clone(), Arc::clone(&rest_from));
                let thread = std::thread::spawn(move || {
                    write_on(&at, number, &stop, &rest_from, &seen, &failed)
                });
                LedgerClient { number, acknowledged, errors, thread }
            })
            .collect();
        Ledger { stop, rest_from, clients }
    }

    /// For tests that wait for timeouts: the clients write at full speed while the test waits for their
    /// progress and for a moment after, so that a fault injected then meets full load. Otherwise each
    /// makes at most 20 transactions a second, which leaves the CPU to other tests. No effect in
    /// `make test-full`.
    #[must_use]
    pub fn paced(self) -> Ledger {
        if std::env::var_os("SIXFOLD_TEST_FULL").is_none() {
            *self.rest_from.lock().expect("no panic") = Some(Instant::now() + FULL_SPEED);
        }
        self
    }

    /// Transactions acknowledged so far.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.clients.iter().map(|client| client.acknowledged.load(Ordering::SeqCst)).sum()
    }

    /// Statements that ended in an error so far.
    #[must_use]
    pub fn errors(&self) -> u64 {
        self.clients.iter().map(|client| client.errors.load(Ordering::SeqCst)).sum()
    }

    /// Waits until at least `more` further transactions have been acknowledged.
    ///
    /// # Errors
    /// When that does not happen within `limit`.
    pub fn wait_for_progress(&self, more: u64, limit: Duration) -> Result<()> {
        let (started, before) = (Instant::now(), self.acknowledged());
        while self.acknowledged() < before + more {
            ensure!(
                started.elapsed() < limit,
                "only {} of {more} transactions in {limit:?}",
                self.acknowledged() - before
            );
            if let Some(from) = self.rest_from.lock().expect("no panic").as_mut() {
                *from = Instant::now() + FULL_SPEED;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Does something, and also returns the longest time meanwhile in which no commit was acknowledged.
    ///
    /// # Errors
    /// Those of the work, or when commits do not resume.
    pub fn longest_pause<T>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<(Duration, T)>
    where
        T: Send,
    {
        std::thread::scope(|scope| {
            let (work, mut longest) = (scope.spawn(work), Duration::ZERO);
            while !work.is_finished() {
                let begun = Instant::now();
                self.wait_for_progress(1, PAUSE_MAX)?;
                longest = longest.max(begun.elapsed());
            }
            Ok((longest, work.join().ok().context("the work panicked")??))
        })
    }

    /// Asks the clients to stop without waiting for them.
    pub fn ask_to_stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
    }

    /// Stops the clients and gives what they were promised. A client in the middle of a statement
    /// is waited for, so the writer must be there or its connection broken.
    #[must_use]
    pub fn stop(self) -> Promises {
        self.ask_to_stop();
        let errors = self.errors();
        let acknowledged = self
            .clients
            .into_iter()
            .map(|client| (client.number, client.thread.join().expect("a ledger client")))
            .collect();
        Promises { acknowledged, errors }
    }
}

impl Promises {
    /// Checks the database against the promises; gives how many were checked.
    ///
    /// # Errors
    /// Naming the first numbers lost or halved.
    pub fn verify(&self, client: &mut Client) -> Result<u64> {
        let half: i64 = client
            .query_one(
                "select count(*) from ledger_a a full join ledger_b b
                 on a.client = b.client and a.number = b.number
                 where a.client is null or b.client is null",
                &[],
            )?
            .get(0);
        ensure!(half == 0, "{half} transactions are there by half");
        let mut checked = 0;
        for (number, promised) in &self.acknowledged {
            let rows = client.query(
                "select p from unnest($2::bigint[]) p
                 where not exists (select from ledger_a where client = $1 and number = p)",
                &[number, promised],
            )?;
            let lost: Vec<i64> = rows.iter().map(|row| row.get(0)).collect();
            ensure!(
                lost.is_empty(),
                "client {number} was promised {} transactions; lost: {:?}",
                promised.len(),
                lost.iter().take(10).collect::<Vec<_>>()
            );
            checked += promised.len() as u64;
        }
        Ok(checked)
    }
}

/// A connection to the first of these servers that takes writes.
///
/// # Errors
/// When none does.
pub fn connect(ports: &[u16]) -> Result<Client, postgres::Error> {
    to_writer(ports).connect(NoTls)
}

fn to_writer(ports: &[u16]) -> postgres::Config {
    let mut config = postgres::Config::new();
    for port in ports {
        config.host("127.0.0.1").port(*port);
    }
    if ports.len() > 1 {
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    config.user("postgres").dbname("postgres").connect_timeout(Duration::from_secs(5));
    config
}

fn write_on(
    config: &postgres::Config,
    number: i32,
    stop: &AtomicBool,
    rest_from: &Mutex<Option<Instant>>,
    seen: &AtomicU64,
    failed: &AtomicU64,
) -> Vec<i64> {
    let mut acknowledged = Vec::new();
    let mut next = 0i64;
    while !stop.load(Ordering::SeqCst) {
        let Ok(mut client) = config.connect(NoTls) else {
            std::thread::sleep(Duration::from_millis(20));
            continue;
        };
        while !stop.load(Ordering::SeqCst) {
            next += 1;
            let sql = format!(
                "begin; insert into ledger_a values ({number}, {next});
                 insert into ledger_b values ({number}, {next}, repeat('x', {})); commit",
                20 + next % 400
            );
            if client.batch_execute(&sql).is_err() {
                failed.fetch_add(1, Ordering::SeqCst);
                break;
            }
            acknowledged.push(next);
            seen.fetch_add(1, Ordering::SeqCst);
            let rests = rest_from.lock().expect("no panic").is_some_and(|at| at <= Instant::now());
            if rests {
                std::thread::sleep(REST);
            }
        }
    }
    acknowledged
}
