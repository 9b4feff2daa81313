//! Stock PostgreSQL with pgBackRest, set up for a distant store: asynchronous archiving and fetching in four processes,
//! zstd, bundled files and `archive_timeout = 60s`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::store::{ACCESS_KEY, BUCKET, Prefix, SECRET_KEY};
use super::subject::{
    Positions, Sample, Scheduled, Setup, Subject, Timing, Visitor, memory_bytes, print_warnings_in,
};
use super::{free_port, wait_until};
use crate::stock::{Stock, give_to_postgres};
use crate::system::{System as _, as_postgres, connect, run};

const PROGRAM: &str = "/usr/bin/pgbackrest";
const SEGMENT_BYTES: i64 = 16 << 20;
/// Segments that PostgreSQL has yet to hear are archived.
const WAITING: &str = "select count(*) from pg_ls_archive_statusdir() where name like '%.ready'";

pub struct Theirs {
    stock: Stock,
    /// Dropped after the server, which writes to it.
    prefix: Prefix,
}

impl Theirs {
    pub fn up(prefix: Prefix, setup: Setup) -> Result<Theirs> {
        let is_installed = Path::new(PROGRAM).exists();
        ensure!(is_installed, "{PROGRAM} is missing; `make install-bench` installs it");
        let stock =
            Stock::with("alone", "archive_mode=on\narchive_timeout=60s\narchive_command=true\n")?;
        let (dir, port) = (stock.dir().display(), stock.port());
        // Version 2.45 calls this a beta feature.
        let blocks = if setup.is_block_incremental { "repo1-block=y\nbeta=y\n" } else { "" };
        let configuration = format!(
            "[global]\nrepo1-type=s3\nrepo1-path=/{}\nrepo1-s3-bucket={BUCKET}\n\
             repo1-s3-endpoint=127.0.0.1\nrepo1-storage-port={}\nrepo1-storage-verify-tls=n\n\
             repo1-s3-uri-style=path\nrepo1-s3-region=us-east-1\nrepo1-s3-key-type=shared\n\
             repo1-s3-key={ACCESS_KEY}\nrepo1-s3-key-secret={SECRET_KEY}\n\
             repo1-bundle=y\n{blocks}repo1-retention-full=1\ncompress-type=zst\n\
             process-max=4\narchive-async=y\narchive-get-queue-max=256MB\nstart-fast=y\n\
             log-level-file=off\nlog-level-stderr=warn\nlock-path={dir}\nspool-path={dir}/spool\n\
             [main]\npg1-path={dir}/primary\npg1-port={port}\npg1-socket-path={dir}\npg1-user=postgres\n",
            prefix.name,
            prefix.proxy.port()
        );
        let theirs = Theirs { stock, prefix };
        std::fs::write(theirs.configuration(), configuration)?;
        give_to_postgres(&theirs.configuration())?;
        run(theirs.pgbackrest().arg("stanza-create"))?;
        Ok(theirs)
    }

    fn configuration(&self) -> PathBuf {
        self.stock.dir().join("pgbackrest.conf")
    }

    fn pgbackrest(&self) -> Command {
        let mut command = as_postgres(PROGRAM);
        command.arg("--stanza=main").arg(format!("--config={}", self.configuration().display()));
        command.current_dir(self.stock.dir());
        command
    }

    /// The asynchronous ones have left their parents, so they are known by their command lines.
    fn processes(&self) -> Result<Vec<u32>> {
        let dir = self.stock.dir().to_string_lossy();
        let is_own = |pid: &u32| {
            let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.starts_with(PROGRAM) && line.contains(&*dir)
        };
        let names = std::fs::read_dir("/proc")?.flatten().map(|entry| entry.file_name());
        Ok(names.filter_map(|name| name.to_str()?.parse().ok()).filter(is_own).collect())
    }
}

/// Where the segment with this file name ends.
fn segment_end(name: &str) -> Option<i64> {
    let number = |digits| i64::from_str_radix(name.get(digits)?, 16).ok();
    Some((number(8..16)? << 32) + (number(16..24)? + 1) * SEGMENT_BYTES)
}

impl Subject for Theirs {
    fn port(&self) -> u16 {
        self.stock.port()
    }

    fn prefix(&self) -> &Prefix {
        &self.prefix
    }

    /// Segments are in a folder for the server's version, beside `archive.info`.
    fn is_log(&self, file: &Path) -> bool {
        let below = file.strip_prefix(self.prefix.path.join("archive/main"));
        below.is_ok_and(|key| !key.to_string_lossy().starts_with("archive.info"))
    }

    fn begin_backup(&mut self) -> Result<()> {
        let file = self.configuration();
        let push = format!("{PROGRAM} --stanza=main --config={} archive-push %p", file.display());
        self.catch_up()?;
        let mut client = self.connect()?;
        client.batch_execute(&format!("alter system set archive_command = '{push}'"))?;
        client.batch_execute("select pg_reload_conf()")?;
        self.back_up(Scheduled::Full)
    }

    fn back_up(&self, kind: Scheduled) -> Result<()> {
        let kind = match kind {
            Scheduled::Full => "--type=full",
            Scheduled::Incremental => "--type=incr",
        };
        run(self.pgbackrest().args([kind, "backup"]))?;
        // A restore needs a backup that ended in an earlier second than its target.
        std::thread::sleep(Duration::from_secs(1));
        Ok(())
    }

    fn catch_up(&self) -> Result<()> {
        let mut client = self.connect()?;
        client.batch_execute("select pg_switch_wal()")?;
        wait_until("the WAL is archived", Duration::from_millis(200), || {
            Ok(client.query_one(WAITING, &[])?.get::<_, i64>(0) == 0)
        })
    }

    /// The lag counts from the first position in `written` that is not archived.
    fn sample(&self, written: &Positions) -> Result<Sample> {
        let query = format!("select ({WAITING}), last_archived_wal from pg_stat_archiver");
        let row = self.connect()?.query_one(&query, &[])?;
        let archived = row.get::<_, Option<&str>>(1).and_then(segment_end).unwrap_or(0);
        let missing = written.iter().find(|(_, position)| *position > archived);
        let resident = self.processes()?.into_iter().filter_map(|pid| memory_bytes(pid, "VmRSS"));
        Ok(Sample {
            lag_seconds: missing.map_or(0.0, |(time, _)| time.elapsed().as_secs_f64()),
            held_bytes: (row.get::<_, i64>(0) * SEGMENT_BYTES) as f64,
            memory_bytes: resident.fold(0.0, |sum, bytes| sum + bytes), // `sum` of none is -0
            others_memory_bytes: None,
        })
    }

    /// PostgreSQL keeps WAL until it is archived, or the disk is full.
    fn gaps(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    fn restore(&self, time: &str, visit: Visitor<'_>) -> Result<Vec<String>> {
        let (data, port) = (self.stock.dir().join("restored"), free_port()?);
        let pg_ctl = |arguments: &[&str]| {
            run(as_postgres("pg_ctl").arg("-D").arg(&data).args(arguments).stdout(Stdio::null()))
        };
        let log = data.with_extension("log");
        let (log, begun) = (log.to_str().context("a path in UTF-8")?, Instant::now());
        run(self
            .pgbackrest()
            .args([format!("--pg1-path={}", data.display()), format!("--target={time}")])
            .args(["--type=time", "--target-action=promote", "--archive-mode=off", "restore"]))?;
        let command = begun.elapsed();
        pg_ctl(&["-l", log, "-o", &format!("-p {port}"), "-t", "600", "start"])?;
        let promoted = wait_until("recovery has ended", Duration::from_millis(20), || {
            Ok(!connect(port)?.query_one("select pg_is_in_recovery()", &[])?.get::<_, bool>(0))
        });
        let timing = Timing { command, start: begun.elapsed() - command };
        let visited = promoted.and_then(|()| visit(port, timing));
        visited.and(pg_ctl(&["-m", "immediate", "stop"]))?;
        std::fs::remove_dir_all(&data)?;
        Ok(Vec::new())
    }

    fn print_warnings(&self) {
        print_warnings_in(self.stock.dir());
    }
}
