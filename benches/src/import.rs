//! Import of a running stock server, beside `pg_basebackup` of the same server to the same disk.
//!
//! Both copies are taken of an idle source. Then the import follows pgbench, and the pause is timed from pgbench's end
//! to the first commit through the writer endpoint.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::arguments::Files;
use crate::load;
use crate::report::{Column, Report};
use crate::sixfold::Sixfold;
use crate::stock::Stock;
use crate::system::{System as _, as_postgres, connect};

/// Megabytes of tables and indexes per unit of pgbench's scale.
const MEGABYTES_PER_SCALE: u32 = 15;
const CLIENTS: u32 = 4;
const READY_WITHIN: Duration = Duration::from_secs(120);
const COLUMNS: [Column; 6] = [
    ("size, MB", "megabytes", 0),
    ("pg_basebackup, s", "basebackup_seconds", 1),
    ("import, s", "import_seconds", 1),
    ("ratio", "ratio", 2),
    ("peak memory, MB", "memory_mb", 0),
    ("cutover pause, s", "pause_seconds", 1),
];

/// See the module's description.
#[derive(clap::Args, Debug)]
pub struct Arguments {
    /// Database sizes in megabytes.
    #[arg(long, value_delimiter = ',', default_value = "300,3000")]
    megabytes: Vec<u32>,
    /// Seconds of pgbench before the cutover.
    #[arg(long, default_value_t = 5)]
    seconds: u32,
    #[command(flatten)]
    files: Files,
}

/// The command that follows the WAL; stopped when dropped.
pub struct Follower(Child);

impl Follower {
    /// Starts an import, and returns when it has caught up. `on_line` gets what it prints until then.
    ///
    /// # Errors
    /// When the import fails.
    pub fn catch_up(
        cluster: &Sixfold,
        import: &[&str],
        mut on_line: impl FnMut(&str),
    ) -> Result<Follower> {
        let mut command = Command::new(cluster.binary());
        command.args(import).arg("--dir").arg(cluster.cluster_dir());
        let mut follower = Follower(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?);
        let mut lines = BufReader::new(follower.0.stderr.take().context("piped")?)
            .lines()
            .map_while(Result::ok);
        let has_caught_up = lines
            .by_ref()
            .inspect(|line| eprintln!("  {line}"))
            .inspect(|line| on_line(line))
            .any(|line| line.contains("caught up"));
        ensure!(has_caught_up, "the import has failed");
        std::thread::spawn(move || lines.count());
        Ok(follower)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        // If it were killed, it would leave its work directory behind.
        if kill_process(Pid::from_child(&self.0), Signal::TERM).is_ok() {
            self.0.wait().ok();
        }
    }
}

/// Measures each size and writes the table.
///
/// # Errors
/// When a program fails, or the import lacks a commit.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    for megabytes in &arguments.megabytes {
        report.add(measure(arguments, *megabytes)?)?;
    }
    let text = report.rows("import", &COLUMNS);
    eprintln!("\n{text}");
    report.write_text(&arguments.files.table("import"), &text)
}

fn sync() {
    // SAFETY: sync(2) has no preconditions.
    unsafe { libc::sync() };
}

fn measure(arguments: &Arguments, megabytes: u32) -> Result<Value> {
    eprintln!("loading {megabytes} MB ...");
    let source = Stock::up("alone")?;
    load::initialise(&source, megabytes.div_ceil(MEGABYTES_PER_SCALE).max(1))?;
    let url = format!("postgres://postgres@127.0.0.1:{}", source.port());

    let copy = source.dir().join("copy");
    sync();
    let begun = Instant::now();
    crate::system::run(
        as_postgres("pg_basebackup").args(["-d", &url, "-c", "fast", "-D"]).arg(&copy),
    )?;
    let basebackup = begun.elapsed().as_secs_f64();
    std::fs::remove_dir_all(copy)?;

    let cluster = Sixfold::up_with(arguments.files.sixfold(), &["--backup", "off"], &[])?;
    let import = ["import", "--from", &url, "--replace", "--ignore=space"];
    sync();
    let begun = Instant::now();
    let follower = Follower::catch_up(&cluster, &import, |_| ())?;
    let imported = begun.elapsed().as_secs_f64();

    load::run_one(&source, "tpcb-like", CLIENTS, arguments.seconds)?;
    let status = std::fs::read_to_string(format!("/proc/{}/status", follower.0.id()))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("VmHWM")?;
    let peak: f64 = peak.trim().trim_end_matches(" kB").parse()?;

    let pause = cut_over(&source, &cluster, &import)?;
    Ok(json!({
        "measure": "import", "megabytes": megabytes, "basebackup_seconds": basebackup, "import_seconds": imported,
        "ratio": imported / basebackup, "memory_mb": peak / 1024.0, "pause_seconds": pause,
    }))
}

/// The seconds from the start of the cutover to the first commit through the writer endpoint.
///
/// # Errors
/// When the cutover fails, or the cluster lacks a commit of pgbench.
pub fn cut_over(source: &Stock, cluster: &Sixfold, import: &[&str]) -> Result<f64> {
    let begun = Instant::now();
    cluster.command(&[import, &["--cutover"]].concat())?;
    let write = || {
        anyhow::Ok(
            connect(cluster.endpoint_port())?
                .batch_execute("update pgbench_branches set filler = ''")?,
        )
    };
    while let Err(error) = write() {
        ensure!(begun.elapsed() < READY_WITHIN, error);
        std::thread::sleep(Duration::from_millis(10));
    }
    let pause = begun.elapsed().as_secs_f64();

    let commits = |port| {
        anyhow::Ok(
            connect(port)?.query_one("select count(*) from pgbench_history", &[])?.get::<_, i64>(0),
        )
    };
    ensure!(
        commits(source.port())? == commits(cluster.endpoint_port())?,
        "the import lacks commits"
    );
    Ok(pause)
}
