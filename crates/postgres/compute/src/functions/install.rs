//! Installs the functions in every database (D107).

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::definitions::{self, VERSION};
use super::scripts::Scripts;
use crate::auxiliary::message::Carrier;
use crate::catalog::file;
use crate::daemon::host::Host;
use crate::daemon::options::ComputeOptions;
use crate::ingest::payload::Rider;
use crate::ingest::state::Shared;
use crate::server::preload;

/// In a data directory that is about to be imported: the content of [`file::FUNCTIONS`].
pub(crate) const MARKER: &str = "sixfold_functions";

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The pause after a failure doubles from the first value up to the second.
const RETRY_AFTER: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(600));

fn script() -> String {
    super::roles::script() + &definitions::script()
}

/// Installs them in a directory that `initdb` has just made. If that fails, the first writer does it.
pub(crate) fn in_new_directory(pg_bin: &Path, directory: &Path) {
    let install = || -> anyhow::Result<()> {
        for database in ["template0", "template1", "postgres"] {
            run_single_user(pg_bin, directory, database)?;
        }
        // volatile: a temporary directory, which a crash leaves to be deleted
        Ok(std::fs::write(directory.join(MARKER), [VERSION])?)
    };
    if let Err(error) = install() {
        tracing::warn!(error = format!("{error:#}"), "the SQL functions will be installed later");
    }
}

fn run_single_user(pg_bin: &Path, directory: &Path, database: &str) -> anyhow::Result<()> {
    let (preload, _open) = preload::for_user_name(ComputeOptions::current().shim.as_deref())?;
    let mut server = Command::new(pg_bin.join("postgres"))
        .args(["--single", "-F", "-j", "-B", "128", "-c", "exit_on_error=on", "-D"])
        .arg(directory)
        .arg(database)
        .env("LD_PRELOAD", preload)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let sent = server.stdin.take().context("no pipe")?.write_all(script().as_bytes());
    let output = server.wait_with_output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(sent?)
}

/// Installs them through a running writer.
pub(crate) struct Installer {
    scripts: Scripts,
    carrier: Arc<Carrier>,
    done: BTreeSet<u32>,
}

impl Installer {
    /// Starts a thread, unless the volume has the functions. It begins once `is_ready`, and ends with `stop`.
    pub(crate) fn start(
        host: &Host<'_>,
        (shared, carrier): (Arc<Shared>, Arc<Carrier>),
        stop: Arc<AtomicBool>,
        is_ready: impl Fn() -> bool + Send + 'static,
    ) -> io::Result<()> {
        let stored =
            shared.router().catalog.file(file::FUNCTIONS).and_then(|file| file.first().copied());
        if stored >= Some(VERSION) {
            return Ok(());
        }
        let scripts = Scripts::new(host, shared);
        let mut installer = Installer { scripts, carrier, done: BTreeSet::new() };
        let run = move || {
            let (mut due, mut pause) = (Instant::now(), RETRY_AFTER.0);
            while !stop.load(Ordering::Relaxed) {
                if Instant::now() >= due && is_ready() {
                    let Err(error) = installer.install_all(&is_ready) else { return };
                    let error = format!("{error:#}");
                    tracing::warn!(
                        error,
                        "cannot install the SQL functions yet; see PostgreSQL's log"
                    );
                    (due, pause) = (Instant::now() + pause, (pause * 2).min(RETRY_AFTER.1));
                }
                std::thread::sleep(LOOK_EVERY);
            }
        };
        std::thread::Builder::new().name("functions".to_owned()).spawn(run).map(drop)
    }

    fn install_all(&mut self, is_ready: &dyn Fn() -> bool) -> anyhow::Result<()> {
        self.done.pop_last(); // so that at least one runs
        let parse = |ids: &str| ids.split(' ').map(|oid| Ok(oid.parse()?)).collect();
        self.scripts.run_everywhere(&script(), &mut self.done, is_ready, parse)?;
        self.carrier.carry(vec![Rider::File(file::FUNCTIONS, vec![VERSION].into())])?;
        tracing::info!(databases = self.done.len(), "SQL functions installed");
        Ok(())
    }
}
