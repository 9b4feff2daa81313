//! A stock server with the oracle loaded, and the oracle's report.

use std::fmt;
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use tempfile::TempDir;

pub type Session = mywire::Client<UnixStream>;

const PATIENCE: Duration = Duration::from_secs(300);
/// The oracle's exit code.
const CUT: i32 = 66;
const OPTIONS: &str = "--user=root --skip-networking --mysqlx=0 --performance-schema=0 --innodb-doublewrite=0 \
    --innodb-use-native-aio=0 --innodb-flush-method=fsync --innodb-redo-log-capacity=64M \
    --innodb-ddl-buffer-size=256M --innodb-max-undo-log-size=10M \
    --innodb-purge-rseg-truncate-frequency=1 --innodb-buffer-pool-load-at-startup=0 --innodb-rollback-segments=4 \
    --innodb-lock-wait-timeout=2 --lock-wait-timeout=5 --auto-generate-certs=0 --max-binlog-size=16M \
    --caching-sha2-password-auto-generate-rsa-keys=0 --loose-sha256-password-auto-generate-rsa-keys=0 \
    --innodb-max-dirty-pages-pct-lwm=0 --innodb-io-capacity=10000 --binlog-expire-logs-seconds=1 --binlog-row-image=minimal --character-set-server=utf8mb4";

/// Whether a statement has failed because its server is gone.
pub fn is_cut_off(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(mywire::Error::Io(_)))
}

pub struct Directory {
    program: PathBuf,
    root: TempDir,
    pub fault: Option<String>,
}

impl Directory {
    pub fn initialize(program: PathBuf) -> Result<Directory> {
        let directory = Directory { program, root: tempfile::tempdir()?, fault: None };
        let status = directory.command().arg("--initialize-insecure").status()?;
        ensure!(status.success(), "{}", directory.log());
        Ok(directory)
    }

    fn command(&self) -> Command {
        let (mut command, root) = (Command::new(&self.program), self.root.path().display());
        command.arg("--no-defaults").args(OPTIONS.split(' '));
        command.args([format!("--datadir={root}/data"), format!("--tmpdir={root}")]);
        command.args([format!("--socket={root}/socket"), format!("--log-error={root}/server.log")]);
        command.arg("--secure-file-priv=NULL");
        command
    }

    pub fn start(&self, options: &[&str], cut_after: Option<u64>) -> Result<Server> {
        let own = std::env::current_exe()?;
        let profile =
            own.ancestors().nth(5).context("not in target/PROFILE/build/PACKAGE/HASH/out")?;
        let library = profile.join("libsixfold_mysql_oracle.so");
        ensure!(library.exists(), "{} is not built", library.display());
        let mut command = self.command();
        command.args(options).env("LD_PRELOAD", library);
        command.env("SIXFOLD_ORACLE_REPORT", self.root.path().join("report"));
        command.envs(cut_after.map(|writes| ("SIXFOLD_ORACLE_CUT", writes.to_string())));
        command.envs(self.fault.as_ref().map(|fault| ("SIXFOLD_ORACLE_FAULT", fault)));
        Ok(Server { child: command.spawn()?, socket: self.root.path().join("socket") })
    }

    pub fn log(&self) -> String {
        let log = fs::read_to_string(self.root.path().join("server.log")).unwrap_or_default();
        let lines: Vec<_> = log.lines().filter(|line| !line.contains("[Warning]")).collect();
        lines[lines.len().saturating_sub(100)..].join("\n")
    }

    /// Fails if the oracle has found anything, or has stopped checking.
    pub fn totals(&self) -> Result<Totals> {
        let (report, mut totals) =
            (fs::read_to_string(self.root.path().join("report"))?, Totals::default());
        let findings: Vec<_> = report.lines().filter(|line| !line.starts_with("total ")).collect();
        ensure!(findings.is_empty(), "{}", findings.join("\n"));
        for line in report.lines() {
            let numbers: Vec<u128> =
                line.split(' ').skip(1).map(str::parse).collect::<Result<_, _>>()?;
            let [compared, images, needless_images, free, types] = numbers[..] else {
                bail!("{line}")
            };
            totals.add(&Totals { compared, images, needless_images, free, types });
        }
        Ok(totals)
    }
}

#[derive(Default)]
pub struct Totals {
    pub compared: u128,
    pub images: u128,
    needless_images: u128,
    free: u128,
    types: u128,
}

impl Totals {
    pub fn add(&mut self, more: &Totals) {
        self.compared += more.compared;
        self.images += more.images;
        self.needless_images += more.needless_images;
        self.free += more.free;
        self.types |= more.types;
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Totals { compared, images, needless_images, free, types } = self;
        let types: Vec<_> = (0..128).filter(|kind| types >> kind & 1 == 1).collect();
        write!(
            out,
            "{compared} writes were equal, {images} were images ({needless_images} of them needless), "
        )?;
        write!(out, "{free} were of free pages; {} record types: {types:?}", types.len())
    }
}

/// It is killed when this is dropped.
pub struct Server {
    child: Child,
    socket: PathBuf,
}

impl Server {
    /// `None` if it ends before it takes connections.
    pub fn connect(&mut self) -> Result<Option<Session>> {
        let deadline = Instant::now() + PATIENCE;
        while self.child.try_wait()?.is_none() {
            let stream = UnixStream::connect(&self.socket).map_err(mywire::Error::Io);
            match stream.and_then(|stream| {
                stream.set_read_timeout(Some(PATIENCE))?;
                Session::login(stream, "root", "")
            }) {
                Ok(session) => return Ok(Some(session)),
                Err(mywire::Error::Io(_)) if Instant::now() < deadline => {}
                Err(error) => return Err(error).context("cannot log in"),
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(None)
    }

    /// Returns its exit code.
    pub fn wait(&mut self) -> Result<Option<i32>> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status.code());
            }
            ensure!(Instant::now() < deadline, "the server does not end");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub fn ensure_cut(&mut self) -> Result<()> {
        let code = self.wait()?;
        ensure!(code == Some(CUT), "the server has ended by itself, with {code:?}");
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok(); // it may have ended
    }
}
