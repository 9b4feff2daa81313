//! Backup, restore and clones, beside stock PostgreSQL with pgBackRest on the same MinIO server.
//!
//! Each system is loaded once. Commits are measured at the small size; then the database grows to the large one.
//!
//! Reading order: [`store`] (MinIO), [`ours`] and [`theirs`] (the two systems), here (the steps), [`table`].

mod ours;
mod store;
mod table;
mod theirs;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::arguments::Files;
use crate::load;
use crate::report::{Report, median};
use crate::system::{System, connect};
use store::Store;

/// Megabytes of tables and indexes per unit of pgbench's scale.
const MEGABYTES_PER_SCALE: u32 = 15;
const WORKLOAD: &str = "tpcb-like";
const WARM_UP_SECONDS: u32 = 2;
const SAMPLE_EVERY: Duration = Duration::from_millis(700);
const PATIENCE: Duration = Duration::from_secs(900);

/// See the module's description.
#[derive(clap::Args, Debug)]
pub struct Arguments {
    /// Database sizes in megabytes, ascending.
    #[arg(long, value_delimiter = ',', default_value = "300,3000")]
    megabytes: Vec<u32>,
    /// Seconds of each pgbench run.
    #[arg(long, default_value_t = 10)]
    seconds: u32,
    /// Pairs of runs with and without backup.
    #[arg(long, default_value_t = 2)]
    rounds: u32,
    /// pgbench's clients.
    #[arg(long, default_value_t = 8)]
    clients: u32,
    #[command(flatten)]
    files: Files,
}

/// A database with its backup.
trait Subject {
    fn system(&self) -> &dyn System;
    /// Starts or stops archiving.
    fn set_archiving(&mut self, on: bool) -> Result<()>;
    /// Waits until everything committed is in the store.
    fn catch_up(&self) -> Result<()>;
    /// Seconds since the latest restorable time.
    fn lag(&self) -> Result<f64>;
    /// Bytes of its archived log in the store.
    fn log_bytes(&self) -> Result<u64>;
    /// Makes sure of a full backup of the idle database; returns the uploader's peak memory in megabytes.
    fn back_up(&mut self) -> Result<f64>;
    /// Restores the latest point and serves it; returns the time until [`first_query`] has succeeded.
    fn restore(&self) -> Result<Duration>;
    /// The same for a clone, with the bytes that were copied; `None` if it has no clones.
    fn clone_database(&self) -> Result<Option<(Duration, u64)>>;
}

/// Runs it all and writes the table.
///
/// # Errors
/// When a program is missing or fails.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    let smallest = *arguments.megabytes.first().context("--megabytes needs a size")?;
    ensure!(arguments.megabytes.is_sorted(), "--megabytes must ascend");
    let store = Store::start()?;
    for is_ours in [true, false] {
        let mut subject: Box<dyn Subject> = match is_ours {
            true => Box::new(ours::Ours::up(&store, arguments.files.sixfold())?),
            false => Box::new(theirs::Theirs::up(&store)?),
        };
        let (subject, name) = (subject.as_mut(), table::SYSTEMS[usize::from(!is_ours)]);
        let mut add = |mut result: Value| {
            result["system"] = name.into();
            report.add(result)
        };
        eprintln!("{name}: loading {smallest} MB ...");
        load::initialise(subject.system(), smallest.div_ceil(MEGABYTES_PER_SCALE).max(1))?;
        for megabytes in arguments.megabytes.iter().copied() {
            if megabytes > smallest {
                eprintln!("{name}: growing to {megabytes} MB ...");
                subject.set_archiving(false)?;
                grow(subject.system(), megabytes)?;
            }
            add(copies(subject, megabytes)?)?;
            if megabytes == smallest {
                eprintln!("{name}: commits with and without backup ...");
                add(archiving(subject, arguments)?)?;
                for round in 0..arguments.rounds {
                    for on in [round % 2 == 1, round % 2 == 0] {
                        add(commits(subject, arguments, on)?)?;
                    }
                }
            }
        }
    }
    let text = table::render(report.results(), &arguments.megabytes);
    eprintln!("\n{text}");
    report.write_text(&arguments.files.table("backup"), &text)
}

/// Adds copies of pgbench's accounts until the database has this size.
fn grow(system: &dyn System, megabytes: u32) -> Result<()> {
    let mut client = connect(system.port())?;
    client.batch_execute("create table if not exists more (like pgbench_accounts)")?;
    loop {
        let size: i64 = client.query_one("select pg_database_size('postgres')", &[])?.get(0);
        // A row takes about 134 bytes.
        let rows = ((i64::from(megabytes) << 20) - size) / 134;
        if rows < 1000 {
            return Ok(client.batch_execute("checkpoint")?);
        }
        client.execute("insert into more select * from pgbench_accounts limit $1", &[&rows])?;
    }
}

/// A full backup, a restore and a clone.
fn copies(subject: &mut dyn Subject, megabytes: u32) -> Result<Value> {
    let memory = subject.back_up()?;
    // SAFETY: sync(2) has no preconditions.
    unsafe { libc::sync() };
    let restored = subject.restore()?;
    let (cloned, copied) = subject.clone_database()?.unzip();
    Ok(json!({
        "measure": "copies", "megabytes": megabytes, "uploader_mb": memory,
        "restore_seconds": restored.as_secs_f64(),
        "clone_seconds": cloned.map(|time| time.as_secs_f64()),
        "clone_copied_mb": copied.map(|bytes| bytes as f64 / f64::from(1 << 20)),
    }))
}

/// Lag and uploaded bytes under load. The sampling would disturb latencies, so those have runs of their own.
fn archiving(subject: &dyn Subject, arguments: &Arguments) -> Result<Value> {
    subject.catch_up()?;
    let (before, port) = (subject.log_bytes()?, subject.system().port());
    let position = || -> Result<i64> {
        let query = "select (pg_current_wal_insert_lsn() - '0/0')::bigint";
        Ok(connect(port)?.query_one(query, &[])?.get(0))
    };
    let (start, mut lags) = (position()?, Vec::new());
    let mut pgbench = std::process::Command::new(crate::system::pg_bin().join("pgbench"));
    pgbench.args(["-h", "127.0.0.1", "-U", "postgres", "-n", "-p", &port.to_string()]);
    pgbench.args([
        "-c",
        &arguments.clients.to_string(),
        "-T",
        &(2 * arguments.seconds).to_string(),
    ]);
    let output = std::thread::scope(|scope| {
        let load = scope.spawn(|| crate::system::run(pgbench.arg("postgres")));
        while !load.is_finished() {
            lags.push(subject.lag()?);
            std::thread::sleep(SAMPLE_EVERY);
        }
        load.join().expect("no panic")
    })?;
    let processed = output.split("actually processed: ").nth(1).context("pgbench's count")?;
    let transactions: f64 = processed.split(['/', '\n']).next().unwrap_or_default().parse()?;
    let written = (position()? - start) as f64;
    subject.catch_up()?;
    let uploaded = subject.log_bytes()?.saturating_sub(before) as f64;
    Ok(json!({
        "measure": "archiving",
        "lag_median_seconds": median(lags.iter().copied()),
        "lag_max_seconds": lags.into_iter().reduce(f64::max),
        "uploaded_per_log_byte": uploaded / written,
        "uploaded_per_tx": uploaded / transactions,
    }))
}

fn commits(subject: &mut dyn Subject, arguments: &Arguments, on: bool) -> Result<Value> {
    subject.set_archiving(on)?;
    if on {
        subject.catch_up()?;
    }
    let run = |seconds| load::run_one(subject.system(), WORKLOAD, arguments.clients, seconds);
    run(WARM_UP_SECONDS)?;
    let mut result = run(arguments.seconds)?;
    result["measure"] = if on { "with" } else { "without" }.into();
    Ok(result)
}

/// Reads one row through an index, on a server that accepts writes.
fn first_query(port: u16) -> Result<()> {
    let query = "select 1 from pgbench_accounts where aid = 4321 and not pg_is_in_recovery()";
    wait_until("the copy answers", Duration::from_millis(10), || {
        Ok(connect(port).is_ok_and(|mut client| client.query_one(query, &[]).is_ok()))
    })
}

fn wait_until(what: &str, pause: Duration, mut is_so: impl FnMut() -> Result<bool>) -> Result<()> {
    let begun = Instant::now();
    while !is_so()? {
        ensure!(begun.elapsed() < PATIENCE, "timed out waiting until {what}");
        std::thread::sleep(pause);
    }
    Ok(())
}

fn free_port() -> Result<u16> {
    Ok(std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}
