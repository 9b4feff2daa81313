//! MySQL clusters, sessions, and a ledger that remembers which commits and DDL statements were acknowledged.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::process::Child;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use serde_json::Value;
use tests::cluster::{PATIENCE, free_port_pair, signal, sixfold_binary, wait_for_exit};
use tests::{Cluster, Options};

pub type Session = mywire::Client<TcpStream>;

/// Caches nothing, and compares each page that the server writes with storage.
pub const EVICT: &[(&str, &str)] = &[("SIXFOLD_EVICT_EVERYTHING", "true")];
const SMALL: [&str; 4] =
    ["--set", "innodb_buffer_pool_size=8M", "--set", "innodb_log_file_size=8M"];
const ACCOUNTS: u64 = 50;

/// Whether a program is there; says that the test is skipped if not.
pub fn has(program: &str) -> bool {
    let exists = std::path::Path::new(program).exists();
    if !exists {
        println!("skipped: {program} is not installed");
    }
    exists
}

/// A cluster whose server has little memory and a short log; `None` without MariaDB.
pub fn up(arguments: &[&str], environment: &[(&str, &str)]) -> Result<Option<Cluster>> {
    let options = options(&[&SMALL[..], arguments].concat(), environment);
    tests::installed::mariadb().then(|| Cluster::up(options)).transpose()
}

pub fn options(arguments: &[&str], environment: &[(&str, &str)]) -> Options {
    let mut options = Options::with(&[&["--engine", "mysql"], arguments].concat());
    options.environment =
        environment.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    options
}

/// A derived table with the numbers from 1 to `last` in its column `seq`, for either server.
pub fn numbers(last: u64) -> String {
    format!(
        "(WITH RECURSIVE digit (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM digit WHERE n < 999) \
         SELECT 1000 * high.n + low.n + 1 AS seq FROM digit high, digit low \
         WHERE high.n <= {last} DIV 1000 AND 1000 * high.n + low.n < {last}) AS numbers"
    )
}

/// Retries until there is a result.
pub fn eventually<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(_) if begun.elapsed() < PATIENCE => std::thread::sleep(Duration::from_millis(100)),
            outcome => return outcome,
        }
    }
}

pub fn login(port: u16, user: &str, password: &str) -> Result<Session> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(Session::login(stream, user, password)?)
}

pub fn connect(port: u16) -> Result<Session> {
    eventually(|| login(port, "root", ""))
}

pub fn value(session: &mut Session, sql: &str) -> Result<String> {
    Ok(session.query(sql).context(sql.to_owned())?.value().unwrap_or("NULL").to_owned())
}

/// The server's error message for a statement that must fail.
pub fn refusal(session: &mut Session, sql: &str) -> Result<String> {
    match session.query(sql) {
        Err(mywire::Error::Server(error)) => Ok(error.message),
        other => bail!("{sql} was not refused: {other:?}"),
    }
}

/// Waits until an instance is ready in this role; returns its own port.
pub fn ready(cluster: &Cluster, name: &str, role: &str) -> Result<u16> {
    let port = |status: &Value| {
        let is_it =
            |one: &&Value| one["name"] == name && one["role"] == role && one["state"] == "ready";
        let instance = status["instances"].as_array()?.iter().find(is_it)?;
        instance["endpoint"].as_str()?.rsplit(':').next()?.parse().ok()
    };
    let status = cluster
        .wait_until(&format!("{name} is a ready {role}"), |status| port(status).is_some())?;
    port(&status).context("just found")
}

/// An instance beside those of the development cluster, which all have the same parameters.
pub struct Instance(pub Child);

impl Instance {
    pub fn start(cluster: &Cluster, dir: &std::path::Path, options: &[&str]) -> Result<Instance> {
        let mut command = std::process::Command::new(sixfold_binary());
        command.args([
            "compute",
            "--engine=mysql",
            "--name=other",
            "--role=replica",
            "--volume=main",
        ]);
        command.args([
            "--control",
            &cluster.control_address()?,
            "--port",
            &free_port_pair()?.to_string(),
        ]);
        Ok(Instance(command.args(options).arg("--dir").arg(dir).spawn()?))
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        signal(self.0.id(), libc::SIGTERM);
        wait_for_exit(&mut self.0, PATIENCE).ok();
    }
}

/// Kills an instance, deletes its cache and starts it again.
pub fn crash(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.kill(name, "KILL")?;
    cluster.wipe(name)?;
    cluster.start(name)
}

pub fn verify(cluster: &Cluster) -> Result<()> {
    let report = eventually(|| {
        let output = cluster.try_sixfold(&["verify-volume", "--json"])?;
        ensure!(output.status.code() != Some(2), "inconclusive: {output:?}");
        Ok(serde_json::from_slice::<Value>(&output.stdout)?)
    })?;
    let is_same =
        report["outcome"] == "same" && report["counts"]["files_compared"].as_u64() > Some(100);
    ensure!(is_same, "{report:#}\n{}", cluster.logs());
    Ok(())
}

#[derive(Default)]
struct Books {
    stop: AtomicBool,
    next: AtomicU64,
    /// Transfers whose commits were acknowledged.
    transfers: Mutex<BTreeSet<u64>>,
    /// The generation of the last acknowledged exchange of tables.
    generation: AtomicU64,
}

/// Clients that move money between accounts, and one that keeps running DDL.
pub struct Ledger {
    port: u16,
    books: Arc<Books>,
    clients: Vec<JoinHandle<()>>,
}

impl Ledger {
    pub fn start(port: u16, clients: usize) -> Result<Ledger> {
        connect(port)?.query(&format!(
            "CREATE DATABASE bank; USE bank;
             CREATE TABLE accounts (id INT PRIMARY KEY, balance BIGINT, KEY (balance));
             INSERT INTO accounts SELECT seq - 1, 0 FROM {};
             CREATE TABLE transfers (id BIGINT PRIMARY KEY, note TEXT);
             CREATE TABLE current (id INT PRIMARY KEY, generation BIGINT) SELECT seq AS id, 0 AS generation FROM {}",
            numbers(ACCOUNTS + 1), numbers(100)
        ))?;
        let books = Arc::new(Books::default());
        let client = |work: fn(&Books, &mut Session) -> Result<()>| {
            let books = Arc::clone(&books);
            std::thread::spawn(move || {
                let mut session = None;
                while !books.stop.load(SeqCst) {
                    let current = session.take().map_or_else(|| login(port, "root", ""), Ok);
                    session =
                        current.and_then(|mut open| work(&books, &mut open).map(|()| open)).ok();
                    std::thread::sleep(Duration::from_millis(20));
                }
            })
        };
        let clients = (0..clients).map(|_| client(transfer)).chain([client(exchange)]).collect();
        Ok(Ledger { port, books, clients })
    }

    /// Transfers that were acknowledged so far.
    pub fn acknowledged(&self) -> BTreeSet<u64> {
        self.books.transfers.lock().expect("no client panics").clone()
    }

    /// Waits for so many more commits.
    pub fn progress(&mut self, commits: usize) -> Result<()> {
        let goal = self.acknowledged().len() + commits;
        eventually(|| (self.acknowledged().len() >= goal).then_some(()).context("no commits"))
    }

    /// Waits until the server at this port shows every commit acknowledged before the call.
    pub fn wait_until_visible(&self, port: u16) -> Result<()> {
        let acknowledged = self.acknowledged();
        eventually(|| check_transfers(&mut login(port, "root", "")?, &acknowledged))
    }

    /// Stops the clients and checks everything.
    pub fn finish(&mut self) -> Result<()> {
        self.books.stop.store(true, SeqCst);
        for client in self.clients.drain(..) {
            client.join().map_err(|_| anyhow!("a client panicked"))?;
        }
        let generation = self.books.generation.load(SeqCst);
        check(&mut connect(self.port)?, &self.acknowledged(), generation)
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        self.books.stop.store(true, SeqCst);
    }
}

fn transfer(books: &Books, session: &mut Session) -> Result<()> {
    let id = books.next.fetch_add(1, SeqCst);
    session.query(&format!(
        "START TRANSACTION; UPDATE bank.accounts SET balance = balance - 1 WHERE id = {};
         UPDATE bank.accounts SET balance = balance + 1 WHERE id = {ACCOUNTS};
         INSERT INTO bank.transfers VALUES ({id}, REPEAT('x', 300)); COMMIT",
        id % ACCOUNTS
    ))?;
    books.transfers.lock().expect("no client panics").insert(id);
    Ok(())
}

/// Builds the next generation of a table with several kinds of DDL, and exchanges the two in one statement.
fn exchange(books: &Books, session: &mut Session) -> Result<()> {
    let generation = books.next.fetch_add(1, SeqCst);
    let (replace, add_key) = if value(session, "SELECT VERSION()")?.contains("MariaDB") {
        ("CREATE OR REPLACE TABLE next LIKE current", "ADD KEY IF NOT EXISTS")
    } else {
        (
            "DROP TABLE IF EXISTS next; CREATE TABLE next (id INT PRIMARY KEY, generation BIGINT)",
            "ADD KEY",
        )
    };
    session.query(&format!(
        "USE bank; {replace}; INSERT INTO next SELECT * FROM current;
         TRUNCATE next; INSERT INTO next SELECT id, {generation} FROM current;
         ALTER TABLE next {add_key} (generation), FORCE; ALTER TABLE transfers FORCE;
         RENAME TABLE current TO old, next TO current, old TO next"
    ))?;
    books.generation.store(generation, SeqCst);
    std::thread::sleep(Duration::from_millis(100));
    Ok(())
}

fn check_transfers(session: &mut Session, acknowledged: &BTreeSet<u64>) -> Result<()> {
    let rows = session.query("SELECT id FROM bank.transfers")?.rows;
    let found: BTreeSet<u64> =
        rows.iter().filter_map(|row| row[0].as_ref()?.parse().ok()).collect();
    let lost: Vec<_> = acknowledged.difference(&found).collect();
    ensure!(lost.is_empty(), "acknowledged commits are missing: {lost:?}");
    let sql = format!(
        "SELECT SUM(balance) = 0 AND SUM(IF(id = {ACCOUNTS}, balance, 0)) = (SELECT COUNT(*) FROM bank.transfers) FROM bank.accounts"
    );
    ensure!(value(session, &sql)? == "1", "a transaction is half there");
    Ok(())
}

/// The ledger's database has these transfers and at least this generation, and every table is intact.
pub fn check(session: &mut Session, transfers: &BTreeSet<u64>, generation: u64) -> Result<()> {
    check_transfers(session, transfers)?;
    let sql = format!("SELECT COUNT(*) FROM bank.current WHERE generation >= {generation}");
    ensure!(value(session, &sql)? == "100", "an acknowledged RENAME is missing, or half done");
    for table in session.query("SHOW TABLES FROM bank")?.rows.into_iter().flatten().flatten() {
        ensure!(table != "old", "a RENAME is half done");
        let result = session.query(&format!("CHECK TABLE bank.`{table}`"))?;
        ensure!(result.rows.len() == 1 && result.get("Msg_text") == Some("OK"), "{result:?}");
    }
    Ok(())
}
