//! Runs PostgreSQL's programs of one version in a workspace. They inherit no `PG*` variable, so no password either.

use std::fmt;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use compute::server::files::write_file;
use pgwal::Version;

use crate::context::Context;
use crate::excerpt;
use crate::workspace::Workspace;

const POLL_EVERY: Duration = Duration::from_millis(5);
/// Lines of a failed program's output that an error shows.
const LINES_SHOWN: usize = 20;

/// Keeps the variables that tell how to log in to a source from a program.
pub fn remove_credentials(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"PG") || name == "SIXFOLD_IMPORT_FROM" {
            command.env_remove(name);
        }
    }
}

/// See the module's description.
pub(crate) struct Programs<'a> {
    pub context: &'a Context,
    pub workspace: &'a Path,
    pub version: Version,
    pub bin: PathBuf,
}

/// A program that has run, and has not succeeded.
#[derive(thiserror::Error)]
#[error("{} failed ({status}):\n{}", .program.display(), excerpt::last_lines(.output, LINES_SHOWN))]
pub(crate) struct Failed {
    program: PathBuf,
    pub status: ExitStatus,
    /// All of it. It may have secrets.
    pub output: String,
}

impl fmt::Debug for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<'a> Programs<'a> {
    pub fn find(
        context: &'a Context,
        workspace: &'a Workspace<'_>,
        version: Version,
    ) -> anyhow::Result<Programs<'a>> {
        let bin = compute::server::programs::find(version, context.pg_bin.as_deref())?;
        Ok(Programs { context, workspace: &workspace.path, version, bin })
    }

    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.bin.join(program));
        remove_credentials(&mut command);
        if let Some((user, group)) = self.context.user {
            command.uid(user).gid(group);
        }
        // A group of its own keeps Ctrl-C from it; the workspace ends it.
        command.env_remove("LD_PRELOAD").env("LC_ALL", "C").process_group(0);
        // Errors are quoted in ours, whatever language a database or a role has chosen.
        command.env("PGOPTIONS", "-c lc_messages=C");
        command.current_dir(self.workspace).stdin(Stdio::null());
        command
    }

    /// Runs a command to its end and returns its output, which goes through a file so that the program survives us.
    pub fn run(&self, command: &mut Command) -> anyhow::Result<String> {
        let doing = format!("running {}", command.get_program().display());
        self.run_showing(command, &doing)
    }

    /// The same with these words in its lines of progress.
    pub fn run_showing(&self, command: &mut Command, doing: &str) -> anyhow::Result<String> {
        let program = PathBuf::from(command.get_program());
        let (path, begun) = (self.workspace.join("output"), Instant::now());
        // volatile: a log
        let output =
            File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let started = command.stdout(output.try_clone()?).stderr(output).spawn();
        let mut child = started.with_context(|| {
            format!(
                "cannot run {} in {}; its user must be able to reach both",
                program.display(),
                self.workspace.display()
            )
        })?;
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            self.context.progress(|| match begun.elapsed().as_secs() {
                0 => doing.to_owned(),
                seconds => format!("{doing} ({seconds} s)"),
            })?;
            std::thread::sleep(POLL_EVERY);
        };
        let said = String::from_utf8_lossy(&fs::read(&path)?).into_owned();
        if !status.success() {
            return Err(Failed { program, status, output: said }.into());
        }
        Ok(said)
    }

    /// A directory of the installation, such as `--sharedir`.
    pub fn directory(&self, option: &str) -> anyhow::Result<PathBuf> {
        Ok(self.run(self.command("pg_config").arg(option))?.trim_end_matches('\n').into())
    }

    /// Creates a data directory.
    pub fn initdb(&self, pgdata: &Path, arguments: &[String]) -> anyhow::Result<()> {
        let mut command = self.command("initdb");
        command
            .args(["--no-sync", "--auth=trust", "--locale=C", "--encoding=UTF8"])
            .args(arguments);
        self.run(command.arg("-D").arg(pgdata)).map(drop)
    }

    /// Runs statements, one a line, in single-user mode, which needs no role and no socket. It writes to `pgdata`.
    pub fn single_user(
        &self,
        pgdata: &Path,
        database: &str,
        script: &str,
    ) -> anyhow::Result<String> {
        let path = self.workspace.join("input");
        write_file(&path, format!("{script}\n").as_bytes())?;
        let mut command = self.command("postgres");
        command
            .args(["--single", "-F", "-c", "exit_on_error=on", "-c", "log_checkpoints=off", "-D"])
            .arg(pgdata);
        self.run(command.args(["--", database]).stdin(File::open(path)?))
    }
}
