//! Clients that make histories: some write and read on the writer, some read on replicas, and those that write
//! read their own writes there as well, as `docs/use/replicas.md` tells them to.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use postgres::Client;
use postgres::error::Severity;

use super::{History, Isolation, Outcome, Step, Transaction, Workload};
use crate::Moments;
use crate::cluster::{PATIENCE, connect_to};

/// Writers of a study. They meet at few keys.
const WRITERS: u64 = 2;
/// Keys that are written at a time ...
const KEYS: i32 = 4;
/// ... and how many items are, before the next keys come: lists stay short.
const ITEMS: i32 = 200;
/// Transactions in a row that a reader makes in one session.
const SESSION: u32 = 50;

/// Where clients go.
#[derive(Clone, Debug)]
pub struct Places {
    /// Port of whatever leads to the writer.
    pub writer: u16,
    /// Port of whatever leads to one replica or another.
    pub readers: u16,
    /// Ports of replicas themselves.
    pub replicas: Vec<u16>,
}

/// Clients of one table at work, all at one isolation level.
#[derive(Debug)]
pub struct Study {
    task: Arc<Task>,
    clients: Vec<JoinHandle<Vec<Transaction>>>,
}

#[derive(Debug)]
struct Task {
    workload: Workload,
    isolation: Isolation,
    table: String,
    places: Places,
    stop: AtomicBool,
    /// Orders all beginnings and ends.
    moment: AtomicU64,
    session: AtomicU64,
    item: AtomicI32,
    /// Transactions committed on the writer, made on replicas, and made there by those who had written.
    done: [AtomicU64; 3],
}

impl Study {
    /// Starts the clients. The database must have the routines of `docs/use/replicas.md`.
    ///
    /// # Errors
    /// When the table cannot be made.
    pub fn start(
        workload: Workload,
        isolation: Isolation,
        places: &Places,
        moments: &mut Moments,
    ) -> Result<Study> {
        let table = format!("{workload:?}_{isolation:?}").to_lowercase();
        connect_to(places.writer)?
            .batch_execute(&format!("create table {table}(key int primary key, items int[])"))?;
        let task = Arc::new(Task {
            workload,
            isolation,
            table,
            places: places.clone(),
            stop: AtomicBool::default(),
            moment: AtomicU64::default(),
            session: AtomicU64::default(),
            item: AtomicI32::default(),
            done: Default::default(),
        });
        let mut start = |work: fn(&mut Party, u16), port: u16| {
            let (task, moments) = (Arc::clone(&task), moments.another());
            let mut party = Party { session: task.next_session(), task, moments, made: Vec::new() };
            std::thread::spawn(move || {
                while !party.task.stop.load(SeqCst) {
                    work(&mut party, port);
                    // Back from a connection that broke.
                    std::thread::sleep(Duration::from_millis(10));
                }
                party.made
            })
        };
        let mut clients: Vec<_> =
            (0..WRITERS).map(|_| start(Party::write, places.writer)).collect();
        let readers = places.replicas.iter().chain([&places.readers]);
        clients.extend(readers.map(|port| start(Party::read, *port)));
        Ok(Study { task, clients })
    }

    /// Waits until each kind of client has made this many further transactions.
    ///
    /// # Errors
    /// When that takes longer than [`PATIENCE`].
    pub fn wait_for_progress(&self, more: u64) -> Result<()> {
        let now = || self.task.done.each_ref().map(|count| count.load(SeqCst));
        let (before, began) = (now(), Instant::now());
        while now().iter().zip(&before).any(|(now, before)| *now < before + more) {
            ensure!(
                began.elapsed() < PATIENCE,
                "{}: from {before:?} only to {:?} (written, read, read after writing)",
                self.task.table,
                now()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Stops the clients, reads everything once more on the writer, and gives all that was done.
    ///
    /// # Errors
    /// When the writer does not answer.
    pub fn end(self, writer: &mut Client) -> Result<History> {
        self.task.stop.store(true, SeqCst);
        let made = self.clients.into_iter().map(|client| client.join().expect("a client"));
        let mut transactions: Vec<_> = made.flatten().collect();
        let began = self.task.next_moment();
        let rows = writer.query(&format!("select key, items from {}", self.task.table), &[])?;
        let last_key = self.task.item.load(SeqCst) / ITEMS * KEYS + KEYS;
        let read = |key| {
            let row = rows.iter().find(|row| row.get::<_, i32>(0) == key);
            Step::Read { key, found: row.map_or_else(Vec::new, |row| row.get(1)) }
        };
        transactions.push(Transaction {
            session: self.task.next_session(),
            on_replica: false,
            began,
            ended: self.task.next_moment(),
            outcome: Outcome::Committed,
            steps: (0..last_key).map(read).collect(),
        });
        Ok(History { workload: self.task.workload, transactions })
    }
}

impl Task {
    fn next_moment(&self) -> u64 {
        self.moment.fetch_add(1, SeqCst)
    }

    fn next_session(&self) -> u64 {
        self.session.fetch_add(1, SeqCst)
    }

    fn write(&self, server: &mut Client, key: i32, item: i32) -> Result<(), postgres::Error> {
        let table = &self.table;
        let before = match self.workload {
            Workload::Lists => format!("{table}.items ||"),
            Workload::Registers => String::new(),
        };
        server.batch_execute(&format!(
            "insert into {table} values ({key}, array[{item}])
             on conflict (key) do update set items = {before} excluded.items"
        ))
    }

    fn read(&self, server: &mut Client, key: i32) -> Result<Step, postgres::Error> {
        let sql = format!("select items from {} where key = {key}", self.table);
        let found = server.query_opt(&sql, &[])?.map_or_else(Vec::new, |row| row.get(0));
        Ok(Step::Read { key, found })
    }
}

/// A client.
struct Party {
    task: Arc<Task>,
    moments: Moments,
    session: u64,
    made: Vec<Transaction>,
}

impl Party {
    fn some_key(&mut self) -> i32 {
        let among =
            i32::try_from(self.moments.below(KEYS.unsigned_abs().into())).expect("few keys");
        self.task.item.load(SeqCst) / ITEMS * KEYS + among
    }

    /// Writes over one connection, and reads what it wrote on replicas now and then, until that breaks or the
    /// study ends. It stays the same session: what it was told of before, it may not miss later.
    fn write(&mut self, port: u16) {
        let Ok(mut server) = connect_to(port) else { return };
        while !self.task.stop.load(SeqCst) {
            if !self.transact(&mut server) {
                return;
            }
            if self.moments.below(4) == 0 {
                // A replica that is gone or late is one of the faults.
                self.read_own_writes(&mut server).ok();
            }
        }
    }

    /// One transaction on the writer; whether the connection is still of use.
    fn transact(&mut self, server: &mut Client) -> bool {
        let (began, mut steps) = (self.task.next_moment(), Vec::new());
        let outcome = match self.work(server, &mut steps) {
            Err(_) => Outcome::Aborted,
            Ok(()) => match server.batch_execute("commit") {
                Ok(()) => Outcome::Committed,
                Err(error) if is_refusal(&error) => Outcome::Aborted,
                Err(_) => Outcome::Unknown,
            },
        };
        self.note(false, began, outcome, steps);
        outcome == Outcome::Committed || server.batch_execute("rollback").is_ok()
    }

    fn work(&mut self, server: &mut Client, steps: &mut Vec<Step>) -> Result<(), postgres::Error> {
        let level = self.task.isolation.sql();
        // Clients that wait for each other would take a second to find out.
        server.batch_execute(&format!(
            "begin isolation level {level}; set local deadlock_timeout = '20ms'"
        ))?;
        for _ in 0..=self.moments.below(4) {
            let (key, writes) = (self.some_key(), self.moments.below(2) == 0);
            if !writes || self.task.workload == Workload::Registers {
                steps.push(self.task.read(server, key)?);
            }
            if writes {
                let item = self.task.item.fetch_add(1, SeqCst);
                steps.push(Step::Write { key, item });
                self.task.write(server, key, item)?;
            }
        }
        Ok(())
    }

    /// Reads on a replica, then perhaps on another, each time as of no earlier than what the session has seen.
    fn read_own_writes(&mut self, writer: &mut Client) -> Result<()> {
        let seen = |server: &mut Client| -> Result<String> {
            Ok(server.query_one("select seen_lsn()::text", &[])?.get(0))
        };
        let mut position = seen(writer)?;
        for _ in 0..2 {
            let mut replica = connect_to(self.task.places.readers)?;
            replica.batch_execute(&format!("call wait_for_lsn('{position}')"))?;
            if self.look(&mut replica)? {
                self.task.done[2].fetch_add(1, SeqCst);
            }
            position = seen(&mut replica)?;
        }
        Ok(())
    }

    /// Reads over some connections, each of which is a session.
    fn read(&mut self, port: u16) {
        let Ok(mut server) = connect_to(port) else { return };
        self.session = self.task.next_session();
        for _ in 0..SESSION {
            if self.task.stop.load(SeqCst) || self.look(&mut server).is_err() {
                return;
            }
            // Progress is counted in writes, and reads between two of them show nothing new.
            std::thread::sleep(Duration::from_millis(crate::rounds(25, 0)));
        }
    }

    /// One transaction on a replica. If that has become the writer it does not count, and false is given.
    fn look(&mut self, server: &mut Client) -> Result<bool> {
        let began = self.task.next_moment();
        server.batch_execute("begin isolation level repeatable read read only")?;
        let mut steps = Vec::new();
        for _ in 0..KEYS {
            let key = self.some_key();
            steps.push(self.task.read(server, key)?);
        }
        let is_replica = server.query_one("select pg_is_in_recovery()", &[])?.get(0);
        server.batch_execute("commit").context("end of a read")?;
        if is_replica {
            self.note(true, began, Outcome::Committed, steps);
        }
        Ok(is_replica)
    }

    fn note(&mut self, on_replica: bool, began: u64, outcome: Outcome, steps: Vec<Step>) {
        let (session, ended) = (self.session, self.task.next_moment());
        if outcome == Outcome::Committed {
            self.task.done[usize::from(on_replica)].fetch_add(1, SeqCst);
        }
        self.made.push(Transaction { session, on_replica, began, ended, outcome, steps });
    }
}

/// Whether the server has said that it did not do it, and goes on. Anything else may have been said, or broken,
/// after the commit was done.
fn is_refusal(error: &postgres::Error) -> bool {
    let said = error.as_db_error().and_then(postgres::error::DbError::parsed_severity);
    said == Some(Severity::Error)
}

/// Creates the routines of `docs/use/replicas.md`, as they are there.
///
/// # Errors
/// When PostgreSQL refuses.
pub fn create_routines(writer: &mut Client) -> Result<()> {
    let page = include_str!("../../../docs/use/replicas.md");
    let (_, after) = page.split_once("```sql\ncreate").context("the routines' beginning")?;
    let (routines, _) = after.split_once("```").context("their end")?;
    writer.batch_execute(&format!("create{routines}")).context("create the routines")
}
