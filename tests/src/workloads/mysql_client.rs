//! MySQL's own command-line client, and a ledger that writes with it. Unlike `mywire`, it can make an account's first
//! login with a password, which needs TLS.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::cluster::systemd::{eventually, output};

/// A session whose host is lost would otherwise wait for TCP's timeout.
const SESSION_SECONDS_MAX: &str = "15";
const ROWS_PER_SESSION: u64 = 40;
const RECONNECT_AFTER: Duration = Duration::from_millis(200);

/// The directory of the tests' MySQL 8.4, whose client works with every series.
///
/// # Errors
/// When it is not installed.
pub fn mysql_8_4_home() -> Result<PathBuf> {
    let server = PathBuf::from(std::env::var("SIXFOLD_MYSQLD_8_4").context("MySQL 8.4")?);
    server.ancestors().nth(2).map(Path::to_owned).context("the server's directory")
}

/// Logs in to an endpoint as `root`, and uses the database `app`.
#[derive(Clone)]
pub struct MysqlClient {
    program: PathBuf,
    addresses: Vec<SocketAddr>,
    password: String,
}

impl MysqlClient {
    /// For the endpoint with these addresses.
    ///
    /// # Errors
    /// When the client is not installed.
    pub fn new(addresses: Vec<SocketAddr>, password: &str) -> Result<MysqlClient> {
        ensure!(!addresses.is_empty(), "the endpoint has no address");
        let program = mysql_8_4_home()?.join("bin/mysql");
        Ok(MysqlClient { program, addresses, password: password.to_owned() })
    }

    /// Each attempt takes the next address.
    fn session(&self, attempt: usize, sql: &str) -> Command {
        let address = self.addresses[attempt % self.addresses.len()];
        let mut command = Command::new("timeout");
        command.arg(SESSION_SECONDS_MAX).arg(&self.program).env("MYSQL_PWD", &self.password);
        command.args(["--no-defaults", "--connect-timeout=3", "--skip-reconnect", "--unbuffered"]);
        command.args([format!("--host={}", address.ip()), format!("--port={}", address.port())]);
        command.args(["--protocol=tcp", "--user=root", "--database=app", "-BNe", sql]);
        command
    }

    /// Repeats the statements until they succeed, and returns what they print.
    ///
    /// # Errors
    /// When they keep failing.
    pub fn query(&self, sql: &str) -> Result<String> {
        let mut attempt = 0;
        eventually(|| {
            attempt += 1;
            Ok(output(&mut self.session(attempt, sql))?.trim().to_owned())
        })
    }
}

#[derive(Default)]
struct Books {
    stop: AtomicBool,
    acknowledged: Mutex<BTreeSet<u64>>,
}

/// A client that keeps inserting rows, and remembers which were acknowledged. It stops when it is dropped.
pub struct MysqlLedger {
    books: Arc<Books>,
    thread: Option<JoinHandle<()>>,
}

impl MysqlLedger {
    /// Creates the table, and writes from the network namespace of the calling thread.
    ///
    /// # Errors
    /// When the table cannot be created.
    pub fn start(writer: &MysqlClient) -> Result<MysqlLedger> {
        writer.query("CREATE TABLE IF NOT EXISTS ledger (id BIGINT PRIMARY KEY, filler TEXT)")?;
        let books = Arc::new(Books::default());
        let (writer, shared) = (writer.clone(), Arc::clone(&books));
        let thread = Some(std::thread::spawn(move || write_on(&writer, &shared)));
        Ok(MysqlLedger { books, thread })
    }

    fn acknowledged(&self) -> BTreeSet<u64> {
        self.books.acknowledged.lock().expect("no panic").clone()
    }

    /// Waits for a commit in a session that has begun after the call.
    ///
    /// # Errors
    /// When there is none.
    pub fn wait_for_progress(&self) -> Result<()> {
        let goal = self.acknowledged().len() + ROWS_PER_SESSION as usize;
        eventually(|| (self.acknowledged().len() > goal).then_some(()).context("no commits"))
    }

    /// Stops writing, and checks that the writer has every acknowledged row and that the reader gets them.
    ///
    /// # Errors
    /// Naming the rows that are missing.
    pub fn verify(mut self, writer: &MysqlClient, reader: &MysqlClient) -> Result<()> {
        self.books.stop.store(true, SeqCst);
        self.thread.take().and_then(|thread| thread.join().ok()).context("the ledger panicked")?;
        let acknowledged = self.acknowledged();
        let check = |client: &MysqlClient| {
            let found = ids(&client.query("SELECT id FROM ledger")?);
            let missing = Vec::from_iter(acknowledged.difference(&found));
            ensure!(missing.is_empty(), "acknowledged rows are missing: {missing:?}");
            Ok(())
        };
        check(writer).context("on the writer")?;
        eventually(|| {
            ensure!(reader.query("SELECT @@read_only")? == "1", "the session can write");
            check(reader)
        })
        .context("on the reader endpoint")?;
        eprintln!("all {} acknowledged rows are there", acknowledged.len());
        Ok(())
    }
}

impl Drop for MysqlLedger {
    fn drop(&mut self) {
        self.books.stop.store(true, SeqCst);
    }
}

fn ids(printed: &str) -> BTreeSet<u64> {
    printed.lines().filter_map(|line| line.parse().ok()).collect()
}

/// The client stops at its first error, so it prints a row's id only after the row's commit.
fn write_on(writer: &MysqlClient, books: &Books) {
    let insert = |id| {
        format!("INSERT INTO ledger VALUES ({id}, REPEAT('x', 300)); SELECT {id}; DO SLEEP(0.02);")
    };
    for attempt in (0..).take_while(|_| !books.stop.load(SeqCst)) {
        let first = attempt as u64 * ROWS_PER_SESSION;
        let sql: String = (first..first + ROWS_PER_SESSION).map(insert).collect();
        let ended = writer.session(attempt, &sql).stdin(Stdio::null()).output().expect("a client");
        let printed = String::from_utf8_lossy(&ended.stdout);
        books.acknowledged.lock().expect("no panic").extend(ids(&printed));
        if !ended.status.success() {
            std::thread::sleep(RECONNECT_AFTER);
        }
    }
}
