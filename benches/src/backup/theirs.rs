//! Stock PostgreSQL with pgBackRest: zstd, two processes, bundled files and `archive_timeout = 60s`.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::store::{ACCESS_KEY, BUCKET, SECRET_KEY, Store, bytes_below};
use super::{Subject, first_query, free_port, wait_until};
use crate::stock::{Stock, give_to_postgres};
use crate::system::{System, as_postgres, connect, run};

const PROGRAM: &str = "/usr/bin/pgbackrest";
const PREFIX: &str = "pgbackrest";

pub struct Theirs {
    stock: Stock,
    objects: PathBuf,
}

impl Theirs {
    pub fn up(store: &Store) -> Result<Theirs> {
        let is_installed = std::path::Path::new(PROGRAM).exists();
        ensure!(is_installed, "{PROGRAM} is missing; `make install-bench` installs it");
        let stock =
            Stock::with("alone", "archive_mode=on\narchive_timeout=60s\narchive_command=true\n")?;
        let mut theirs = Theirs { stock, objects: store.path(PREFIX) };
        let (dir, port) = (theirs.stock.dir().display(), theirs.stock.port());
        let configuration = format!(
            "[global]\nrepo1-type=s3\nrepo1-path=/{PREFIX}\nrepo1-s3-bucket={BUCKET}\n\
             repo1-s3-endpoint=127.0.0.1\nrepo1-storage-port={}\nrepo1-storage-verify-tls=n\n\
             repo1-s3-uri-style=path\nrepo1-s3-region=us-east-1\nrepo1-s3-key-type=shared\n\
             repo1-s3-key={ACCESS_KEY}\nrepo1-s3-key-secret={SECRET_KEY}\nrepo1-bundle=y\n\
             repo1-retention-full=9\ncompress-type=zst\nprocess-max=2\nstart-fast=y\n\
             log-level-file=off\nlog-level-stderr=warn\nlock-path={dir}\nspool-path={dir}/spool\n\
             [main]\npg1-path={dir}/primary\npg1-port={port}\npg1-socket-path={dir}\npg1-user=postgres\n",
            store.port
        );
        std::fs::write(theirs.configuration(), configuration)?;
        give_to_postgres(&theirs.configuration())?;
        run(theirs.pgbackrest().arg("stanza-create"))?;
        theirs.set_archiving(true)?;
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
}

impl Subject for Theirs {
    fn system(&self) -> &dyn System {
        &self.stock
    }

    fn set_archiving(&mut self, on: bool) -> Result<()> {
        let file = self.configuration();
        let push = format!("{PROGRAM} --stanza=main --config={} archive-push %p", file.display());
        let mut client = connect(self.stock.port())?;
        let command = if on { push.as_str() } else { "true" };
        client.batch_execute(&format!("alter system set archive_command = '{command}'"))?;
        Ok(client.batch_execute("select pg_reload_conf()")?)
    }

    fn catch_up(&self) -> Result<()> {
        let mut client = connect(self.stock.port())?;
        client.batch_execute("select pg_switch_wal()")?;
        let waiting = "select count(*) from pg_ls_archive_statusdir() where name like '%.ready'";
        wait_until("the WAL is archived", Duration::from_millis(100), || {
            Ok(client.query_one(waiting, &[])?.get::<_, i64>(0) == 0)
        })
    }

    /// Counted from the end of the last upload, which flatters it by that upload's duration.
    fn lag(&self) -> Result<f64> {
        let query =
            "select extract(epoch from now() - last_archived_time)::float8 from pg_stat_archiver";
        Ok(connect(self.stock.port())?.query_one(query, &[])?.get(0))
    }

    fn log_bytes(&self) -> Result<u64> {
        Ok(bytes_below(&self.objects.join("archive")))
    }

    /// The memory is that of its largest process.
    fn back_up(&mut self) -> Result<f64> {
        self.catch_up()?;
        self.set_archiving(true)?;
        let mut command = self.pgbackrest();
        let pid = command.args(["--type=full", "backup"]).stdout(Stdio::null()).spawn()?.id();
        // SAFETY: all zeros are a valid `rusage`, and wait4(2) writes only to the two values given.
        let (waited, status, usage) = unsafe {
            let (mut status, mut usage) = (0, std::mem::zeroed::<libc::rusage>());
            (libc::wait4(pid.cast_signed(), &raw mut status, 0, &raw mut usage), status, usage)
        };
        ensure!(waited > 0 && status == 0, "pgbackrest backup failed");
        Ok(usage.ru_maxrss as f64 / 1024.0)
    }

    fn restore(&self) -> Result<Duration> {
        let (data, port) = (self.stock.dir().join("restored"), free_port()?);
        let pg_ctl = |arguments: &[&str]| {
            run(as_postgres("pg_ctl").arg("-D").arg(&data).args(arguments).stdout(Stdio::null()))
        };
        let log = data.with_extension("log");
        let (log, begun) = (log.to_str().context("a path in UTF-8")?, Instant::now());
        let into = format!("--pg1-path={}", data.display());
        run(self.pgbackrest().args([&into, "--archive-mode=off", "restore"]))?;
        pg_ctl(&["-l", log, "-o", &format!("-p {port}"), "--no-wait", "start"])?;
        let took = first_query(port).map(|()| begun.elapsed());
        pg_ctl(&["-m", "immediate", "stop"])?;
        std::fs::remove_dir_all(&data)?;
        took
    }

    fn clone_database(&self) -> Result<Option<(Duration, u64)>> {
        Ok(None)
    }
}
