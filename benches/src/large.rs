//! `large`: how the time and memory of loading, failing over, cloning, rebuilding a node and restoring grow with the
//! size of a database, with default sizes and backup. Every copy is checked.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use serde_json::{Value, json};

use crate::arguments::Files;
use crate::cpu::peak_megabytes;
use crate::report::Report;
use crate::sixfold::{Sixfold, free_port_pair};
use crate::system::{System as _, connect, until_it_works};

/// Four rows fill a page. They compress well, so that six copies fit beside each other on one disk.
pub(crate) const ROWS_PER_GIGABYTE: u64 = 1 << 19;
const BODY: &str = "repeat(md5(id::text), 62)";
const ROWS_PER_TRANSACTION: u64 = 1 << 15;
const CHECKED_ROWS: u64 = 256;
const REBUILT: &str = "c2";
const PATIENCE: Duration = Duration::from_secs(1800);

/// Of what sizes.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench large\n  \
    sixfold-bench large --gigabytes 2,22\n\n\
    30 GB need about 50 GB of free disk space.")]
pub struct Arguments {
    /// Sizes of the table; the last is compared with the first.
    #[arg(long, value_delimiter = ',', default_value = "3,30",
        value_parser = clap::value_parser!(u32).range(1..=2000))]
    gigabytes: Vec<u32>,
    #[command(flatten)]
    files: Files,
}

const ROWS: [(&str, &str); 11] = [
    ("Load, s", "load_s"),
    ("The daemon's peak memory, MB", "daemon_mb"),
    ("Throttlings, suspects and timeouts in it", "warnings"),
    ("Attach a replica, s", "attach_s"),
    ("Failover to the first commit, s", "failover_s"),
    ("Clone to the first query, s", "clone_s"),
    ("Rebuild a wiped node, s", "rebuild_s"),
    ("Wait for the backup to catch up, s", "backup_s"),
    ("Restore to the first query, s", "restore_s"),
    ("A node's peak memory, MB", "node_mb"),
    ("A node's open files", "node_files"),
];

/// Runs the measurement.
///
/// # Errors
/// When a step fails, or a copy has wrong rows.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    for gigabytes in &arguments.gigabytes {
        report.add(measure(arguments, *gigabytes)?)?;
    }
    let text = report.growth("large", ("GB", "gigabytes"), &ROWS);
    report.write_text(&arguments.files.table("large"), &text)
}

fn measure(arguments: &Arguments, gigabytes: u32) -> Result<Value> {
    let cluster = Sixfold::with_defaults(arguments.files.sixfold(), &[])?;
    let port = cluster.endpoint_port();
    let rows = u64::from(gigabytes) * ROWS_PER_GIGABYTE;
    let mut result = json!({"measure": "large", "gigabytes": gigabytes});
    let mut note = |field: &str, value: f64| {
        eprintln!("{gigabytes} GB: {field} = {value:.1}");
        result[field] = value.into();
    };
    note("load_s", load(port, rows)?);
    let loaded_at: String = connect(port)?.query_one("select now()::text", &[])?.get(0);
    note("warnings", cluster.stall_warnings()? as f64);
    note("daemon_mb", peak_megabytes(&[cluster.node_pid("writer")?])?);

    let begun = Instant::now();
    cluster.command(&["replica", "add", "replica-1"])?;
    note("attach_s", begun.elapsed().as_secs_f64());
    let begun = Instant::now();
    cluster.command(&["dev", "kill", "writer"])?;
    note("failover_s", until_it_works(port, "update large set id = id where id = 1", begun)?);
    cluster.command(&["dev", "wipe", "writer"])?;
    check(port, rows)?;
    note("clone_s", copy(&cluster, &["volume", "clone", "main", "cloned"], rows)?);

    cluster.command(&["dev", "kill", REBUILT])?;
    cluster.command(&["dev", "wipe", REBUILT])?;
    let begun = Instant::now();
    cluster.command(&["dev", "start", REBUILT])?;
    cluster.command(&["node", "wait"])?;
    note("rebuild_s", begun.elapsed().as_secs_f64());

    note("backup_s", until_restorable(&cluster, &loaded_at)?);
    let restore = ["restore", "--to-time", &loaded_at, "--name", "restored"];
    note("restore_s", copy(&cluster, &restore, rows)?);
    note("node_mb", peak_megabytes(&cluster.storage_pids()?)?);
    let files = std::fs::read_dir(format!("/proc/{}/fd", cluster.node_pid("a1")?))?;
    note("node_files", files.count() as f64);
    Ok(result)
}

pub(crate) fn load(port: u16, rows: u64) -> Result<f64> {
    let mut client = connect(port)?;
    let begun = Instant::now();
    client.batch_execute("create table large (id int primary key, body text)")?;
    for done in (0..rows).step_by(ROWS_PER_TRANSACTION as usize) {
        if done > 0 && done.is_multiple_of(ROWS_PER_GIGABYTE) {
            eprintln!("{} GB after {:.0?}", done / ROWS_PER_GIGABYTE, begun.elapsed());
        }
        let ids = format!("generate_series({done} + 1, {done} + {ROWS_PER_TRANSACTION}) id");
        client.batch_execute(&format!("insert into large select id, {BODY} from {ids}"))?;
    }
    Ok(begun.elapsed().as_secs_f64())
}

pub(crate) fn until_restorable(cluster: &Sixfold, time: &str) -> Result<f64> {
    let mut client = connect(cluster.endpoint_port())?;
    let begun = Instant::now();
    loop {
        let status = cluster.command(&["backup", "status", "--volume=main", "--json"])?;
        let status: Value = serde_json::from_str(&status)?;
        let intervals = status["volumes"][0]["intervals"].as_array().cloned().unwrap_or_default();
        ensure!(intervals.len() == 1, "the backup has a gap: {status:#}");
        let is_later = "select coalesce($1::text::timestamptz >= $2::text::timestamptz, false)";
        if client.query_one(is_later, &[&intervals[0]["to_time"].as_str(), &time])?.get(0) {
            return Ok(begun.elapsed().as_secs_f64());
        }
        ensure!(begun.elapsed() < PATIENCE, "the backup does not catch up: {status:#}");
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// Seconds from a command, whose last word names a new volume, to the first query there. Deletes the volume.
fn copy(cluster: &Sixfold, command: &[&str], rows: u64) -> Result<f64> {
    copy_and(cluster, command, rows, |_| Ok(()))
}

/// The same, with a further check of the server at a port.
pub(crate) fn copy_and(
    cluster: &Sixfold,
    command: &[&str],
    rows: u64,
    also: impl FnOnce(u16) -> Result<()>,
) -> Result<f64> {
    let name = command.last().copied().unwrap_or_default();
    let port = free_port_pair()?;
    let begun = Instant::now();
    cluster.command(command)?;
    cluster.command(&["dev", "serve", name, "--port", &port.to_string()])?;
    let seconds =
        until_it_works(port, &format!("select * from large where id = {rows} / 2"), begun)?;
    check(port, rows)?;
    also(port)?;
    cluster.command(&["dev", "serve", name, "--stop"])?;
    cluster.command(&["volume", "delete", name, "--force"])?;
    Ok(seconds)
}

/// Looks up rows throughout the table, the last one included.
pub(crate) fn check(port: u16, rows: u64) -> Result<()> {
    let ids = format!("array(select generate_series({rows}, 1, -{rows} / {CHECKED_ROWS}))");
    let query = format!("select count(*) from large where id = any({ids}) and body = {BODY}");
    let right: i64 = connect(port)?.query_one(&query, &[])?.get(0);
    ensure!(right.cast_unsigned() == CHECKED_ROWS, "only {right} of {CHECKED_ROWS} rows are right");
    Ok(())
}
