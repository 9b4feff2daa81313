//! What a volume needs from a host: the files of its plugins and loadable functions (rule M280; `daemon` D280).

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use daemon::fitness::{self, Probe};
use daemon::maintenance::every;
use registry::fitness::{Kind, Lack, Need, Requirement};

use crate::layout::RUN;
use crate::programs::Programs;
use crate::server::Reconnecting;

const READ_EVERY: Duration = Duration::from_secs(5);

/// Keeps the needs of the writer in this directory up to date, until `stop`.
pub(crate) fn find(dir: &Path, programs: &Programs, stop: &AtomicBool) {
    let mut session = Reconnecting::new(dir, None).within(Duration::from_secs(10));
    let need = |row: Vec<Option<String>>| {
        let [Some(file), Some(purpose)] = <[_; 2]>::try_from(row).ok()? else { return None };
        Some(Need::new(Requirement::new(Kind::Library, &file, ""), purpose))
    };
    every(stop, READ_EVERY, || match session.query(programs.dialect().sql.libraries) {
        Ok(found) => fitness::offer(found.rows.into_iter().filter_map(need).collect()),
        Err(error) => tracing::debug!(%error, "cannot list the plugins"),
    });
}

/// The requirements that a new server of this installation would find unmet. What cannot be told is not lacking.
#[must_use]
pub fn lacks(programs: &Programs, requirements: &[Requirement]) -> Vec<Lack> {
    let directory = LazyCell::new(|| plugin_directory(programs));
    let lack = |wanted: &Requirement| match wanted.kind {
        Kind::Library if !wanted.name.contains('/') => {
            let files = [wanted.name.clone(), format!("{}.so", wanted.name)];
            let directory = directory.as_ref()?;
            files.iter().all(|file| !directory.join(file).is_file()).then(|| wanted.missing())
        }
        Kind::Release => wanted.unless_at_least(&programs.release()),
        _ => None,
    };
    requirements.iter().filter_map(lack).collect()
}

/// From the server's table of options; users cannot change it.
fn plugin_directory(programs: &Programs) -> Option<PathBuf> {
    let mut command = Command::new(&programs.server);
    command.args(["--no-defaults", "--datadir=/nonexistent", "--skip-grant-tables"]);
    command.arg(format!("--basedir={}", programs.base.display())).args(["--verbose", "--help"]);
    let output = command.current_dir("/").stdin(Stdio::null()).output().ok()?;
    let help = String::from_utf8_lossy(&output.stdout);
    help.lines().find_map(|line| Some(line.strip_prefix("plugin-dir ")?.trim().into()))
}

/// This host, as an instance's server sees it.
pub(crate) struct ServerProbe {
    dir: PathBuf,
    programs: Programs,
    /// The last server, and what was missing while it ran. It loads the listed plugins only when it starts.
    missed: (Option<u32>, BTreeSet<Requirement>),
}

impl ServerProbe {
    pub fn new(dir: &Path, programs: Programs) -> ServerProbe {
        ServerProbe { dir: dir.to_owned(), programs, missed: Default::default() }
    }

    fn installed(&mut self) -> &Programs {
        if self.programs.was_replaced()
            && let Ok(now) = self.programs.again()
        {
            self.programs = now;
        }
        &self.programs
    }
}

impl Probe for ServerProbe {
    fn server(&mut self) -> Option<u32> {
        let pid = std::fs::read_to_string(self.dir.join(RUN).join("mysqld.pid")).ok()?;
        let pid: u32 = pid.trim().parse().ok()?;
        Path::new(&format!("/proc/{pid}")).exists().then_some(pid)
    }

    fn release(&mut self) -> Option<Requirement> {
        let installed = self.installed();
        Some(Requirement::new(Kind::Release, installed.name(), &installed.release()))
    }

    fn lacks(&mut self, server: Option<u32>, requirements: &[Requirement]) -> Vec<Lack> {
        let mut found = lacks(self.installed(), requirements);
        let (known, missed) = &mut self.missed;
        if std::mem::replace(known, server) != server || server.is_none() {
            missed.clear();
        }
        missed.retain(|one| requirements.contains(one));
        let is_installed = |one: &&Requirement| found.iter().all(|lack| lack.requirement != **one);
        let installed: Vec<Lack> =
            missed.iter().filter(is_installed).map(Requirement::after_restart).collect();
        missed.extend(
            found.iter().map(|lack| lack.requirement.clone()).filter(Requirement::is_serious),
        );
        found.extend(installed);
        found
    }
}
