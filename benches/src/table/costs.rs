//! What bulk work costs in CPU time, with its background work: on stock, and on Sixfold without backup, with backup, and
//! with backup and a replica.
//!
//! The four systems stay up and run each job in turn. A job begins when the one before has no more work for the cores,
//! but each system's CPU time is counted until 35 seconds after its checkpoint at the least.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};

use super::pair::{Subject, Usage};
use super::row::{Figure, Row, Target};
use super::{Arguments, Side};
use crate::report::{Report, median};

const SCALE: u32 = 50;
const INSERTED: u32 = 2_000_000;
const UPDATED: u32 = 1_000_000;
/// Rows of 3,840 random bytes, two to a page.
const RANDOM_ROWS: u32 = 80_000;
/// `shared_buffers` and Sixfold's page cache.
const CACHES: (&str, &str) = ("1GB", "32GB");
/// Nodes flush a segment after it has been idle for half a minute.
const COUNTED_AFTER_CHECKPOINT: Duration = Duration::from_secs(35);

/// The systems, in the order of their turns. The two whose times are compared come first.
const SETUPS: [&str; 4] = ["stock", "backup", "no backup", "backup and replica"];

struct Job {
    title: String,
    name: &'static str,
    /// `None` for pgbench's load.
    sql: Option<String>,
    /// For the nodes' CPU time, the database host's, and the time.
    targets: [Target; 3],
    /// For each round, a sample of each setup.
    rounds: Vec<[Sample; 4]>,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    seconds: f64,
    wal_bytes: f64,
    cpu: Usage,
}

fn jobs(arguments: &Arguments) -> [Job; 4] {
    let [scale, inserted, updated, random] =
        [SCALE, INSERTED, UPDATED, RANDOM_ROWS].map(|count| arguments.sized(count));
    let job = |title: &str, name, sql, bounds: Option<[f64; 3]>| Job {
        title: title.to_owned(),
        name,
        sql,
        targets: bounds.map_or([Target::None; 3], |bounds| bounds.map(Target::AtMost)),
        rounds: Vec::new(),
    };
    let insert = format!(
        "create table bulk (id int primary key, body text); \
         insert into bulk select n, md5(n::text) from generate_series(1, {inserted}) n"
    );
    let update = format!("update bulk set body = md5(body) where id <= {updated}");
    // Slices of 2 MB of digests: no block or batch has the same bytes twice, and making them costs little.
    let incompressible = format!(
        "create table noise (bytes bytea); alter table noise alter bytes set storage external; \
         insert into noise select string_agg(sha512(int4send(n)), '') from generate_series(0, 32767) n; \
         create table blobs (id int, body bytea); alter table blobs alter body set storage plain; \
         insert into blobs select n, substr(bytes, 1 + n % 540 * 3840, 3840) \
         from noise, generate_series(1, {random}) n"
    );
    [
        job(&format!("`pgbench -i -s {scale}`"), "load", None, Some([0.7, 1.0, 0.85])),
        job("`insert ... select`", "insert", Some(insert), Some([1.6, 1.3, 1.5])),
        job("`update`", "update", Some(update), Some([2.2, 1.4, 1.6])),
        job("Incompressible rows", "incompressible", Some(incompressible), None),
    ]
}

/// The rows, and a table of CPU time per GB of WAL.
pub(super) fn run(arguments: &Arguments, report: &mut Report) -> Result<(Vec<Row>, String)> {
    let mut jobs = jobs(arguments);
    for _ in 0..arguments.bulk_rounds {
        let subjects = [
            Subject::with_caches(arguments, Side::Stock, "standbys2", CACHES)?,
            Subject::with_backup(arguments, 0)?,
            Subject::with_caches(arguments, Side::Sixfold, "standbys2", CACHES)?,
            Subject::with_backup(arguments, 1)?,
        ];
        subjects.iter().try_for_each(Subject::settle)?;
        for job in &mut jobs {
            let samples = take_turns(&subjects, job, arguments.sized(SCALE))?;
            for (setup, Sample { seconds, wal_bytes, cpu }) in SETUPS.iter().zip(samples) {
                report.add(serde_json::json!({
                    "measure": format!("cost_of_{}", job.name), "system": setup,
                    "seconds": seconds, "wal_bytes": wal_bytes,
                    "compute_cpu_seconds": cpu.compute, "storage_cpu_seconds": cpu.storage,
                }))?;
            }
            job.rounds.push(samples);
        }
    }
    Ok((jobs.iter().flat_map(rows).collect(), per_gigabyte(&jobs)?))
}

fn take_turns(subjects: &[Subject; 4], job: &Job, scale: u64) -> Result<[Sample; 4]> {
    std::thread::scope(|scope| {
        let mut counts = Vec::new();
        for subject in subjects {
            let (wal_before, before) = (wal_position(subject)?, subject.usage()?);
            let started = Instant::now();
            match &job.sql {
                None => subject.clients().initialise(scale)?,
                Some(sql) => drop(subject.clients().sql(sql)?),
            }
            let seconds = started.elapsed().as_secs_f64();
            subject.clients().sql("checkpoint")?;
            let until = Instant::now() + COUNTED_AFTER_CHECKPOINT;
            let wal_bytes = wal_position(subject)? - wal_before;
            counts.push(scope.spawn(move || -> Result<Sample> {
                std::thread::sleep(until.saturating_duration_since(Instant::now()));
                subject.wait_until_idle()?;
                Ok(Sample { seconds, wal_bytes, cpu: subject.usage()?.since(before) })
            }));
            subject.settle()?;
        }
        let mut samples = [Sample::default(); 4];
        for (sample, count) in samples.iter_mut().zip(counts) {
            *sample = count.join().map_err(|_| anyhow!("counting CPU time panicked"))??;
        }
        Ok(samples)
    })
}

fn wal_position(subject: &Subject) -> Result<f64> {
    let position = subject.clients().sql("select pg_current_wal_insert_lsn() - '0/0'")?;
    position.trim().parse().context("the WAL position")
}

fn rows(job: &Job) -> [Row; 4] {
    let [nodes, host, time] = job.targets;
    let backup = if matches!(nodes, Target::None) { nodes } else { Target::AtMost(1.15) };
    let row = |what, unit, figure, target| {
        Row::new(format!("{}: {what}", job.title), unit, figure, target)
    };
    let mut backup = row("the nodes' CPU with backup over that without", "×", Figure::Own, backup);
    let mut nodes =
        row("CPU of all stock servers; of the six nodes", "CPU s", Figure::Ratio, nodes);
    let mut host = row("CPU of the database host", "CPU s", Figure::Ratio, host);
    let mut time = row("time", "s", Figure::Ratio, time);
    for [stock, with, without, _] in &job.rounds {
        backup.add(Side::Sixfold, with.cpu.storage / without.cpu.storage);
        nodes.add(Side::Stock, stock.cpu.compute + stock.cpu.storage);
        nodes.add(Side::Sixfold, with.cpu.storage);
        for (side, sample) in [(Side::Stock, stock), (Side::Sixfold, with)] {
            host.add(side, sample.cpu.compute);
            time.add(side, sample.seconds);
        }
    }
    [backup, nodes, host, time]
}

/// Every setup's CPU time is divided by the WAL that Sixfold writes, since stock adds full-page images.
fn per_gigabyte(jobs: &[Job]) -> Result<String> {
    let mut text = "| CPU seconds per GB of WAL: instances + copies | WAL, MB |".to_owned();
    SETUPS.iter().try_for_each(|setup| write!(text, " {setup} |"))?;
    text += "\n|---|--:|--:|--:|--:|--:|\n";
    for job in jobs {
        let of = |setup: usize, value: fn(&Sample) -> f64| {
            median(job.rounds.iter().map(|samples| value(&samples[setup]))).unwrap_or(f64::NAN)
        };
        let gigabytes = of(1, |sample| sample.wal_bytes) / 1e9;
        write!(text, "| {} | {:.0} |", job.title, gigabytes * 1e3)?;
        for setup in 0..SETUPS.len() {
            let compute = of(setup, |sample| sample.cpu.compute) / gigabytes;
            let storage = of(setup, |sample| sample.cpu.storage) / gigabytes;
            write!(text, " {compute:.1} + {storage:.1} |")?;
        }
        text.push('\n');
    }
    Ok(text)
}
