//! Compatibility with the releases: their data opens, their interfaces work, and a cluster can be
//! upgraded from the last one while it runs. See `docs/operate/upgrading.md`.
//!
//! Tests that need a release's binaries are ignored: `make test-upgrade` runs them. The others use
//! what those binaries once wrote to `tests/released`. The fixtures of 0.1.0 are in [`fixture`], those of later releases in [`archived`].

mod archive;
mod archived;
#[cfg(feature = "suites")]
mod backup;
mod command_line;
mod conversion;
mod data;
mod dev;
#[cfg(feature = "suites")]
mod engines;
mod fixture;
mod hosts;
mod kubernetes;
#[cfg(feature = "suites")]
mod large_volume;
#[cfg(feature = "suites")]
mod mariadb;
mod outputs;
mod pooler;
mod release;
#[cfg(feature = "suites")]
mod rolling;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::Value;
use tests::checks::refusal::refused;
use tests::cluster::{PATIENCE, open_to_everyone, sixfold_binary, wait_for_exit};

pub(crate) use release::Release;

const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];

/// A `sixfold` binary, with its preload library beside it.
#[derive(Clone, PartialEq)]
struct Build(PathBuf);

impl Build {
    fn current() -> Build {
        Build(sixfold_binary())
    }

    fn released_0_1() -> Result<Build> {
        Build::named_by("SIXFOLD_RELEASE_0_1_DIR")
    }

    fn named_by(variable: &str) -> Result<Build> {
        let unset = || format!("set {variable} to the directory of the release's binaries");
        let binary = Path::new(&std::env::var_os(variable).with_context(unset)?).join("sixfold");
        let missing = || format!("{variable}: there is no {}", binary.display());
        binary.canonicalize().with_context(missing).map(Build)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.0);
        command.env_remove("SIXFOLD_SHIM").env("SIXFOLD_LOG_FILE_SIZE", "4MB").stdin(Stdio::null());
        command
    }
}

/// What the two kinds of cluster have in common.
trait Cluster {
    /// An operator's command, without the option that names the cluster.
    fn command(&self, arguments: &[&str]) -> Command;
    /// Where the logs of its processes are.
    fn log_dir(&self) -> PathBuf;
    /// Where a node serves metrics.
    fn http_address(&self, name: &str) -> Result<String>;

    fn sixfold(&self, arguments: &str) -> Result<String> {
        run(&mut self.command(&arguments.split(' ').collect::<Vec<_>>()))
            .map_err(|error| anyhow!("{error:#}\n{}", self.logs()))
    }

    fn json(&self, arguments: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.sixfold(&format!("{arguments} --json"))?)?)
    }

    /// Repeats a command until its JSON meets a condition.
    fn wait_for(&self, arguments: &str, what: &str, met: impl Fn(&Value) -> bool) -> Result<Value> {
        let started = Instant::now();
        loop {
            match self.json(arguments) {
                Ok(found) if met(&found) => return Ok(found),
                found => ensure!(
                    started.elapsed() < PATIENCE,
                    "timed out waiting until {what}: {found:?}\n{}",
                    self.logs()
                ),
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn wait_for_instance(&self, name: &str, role: &str) -> Result<Value> {
        self.wait_for("status", &format!("{name} is a ready {role}"), |status| {
            let is_it = |one: &Value| one["name"] == name && one["role"] == role;
            list(&status["instances"]).iter().any(|one| is_it(one) && one["state"] == "ready")
        })
    }

    fn metric(&self, node: &str, name: &str) -> Result<f64> {
        let (_, text) = http(&self.http_address(node)?, "GET", "/metrics", "")?;
        let line = text.lines().find(|line| line.starts_with(&format!("{name}{{")));
        let value = line.and_then(|line| line.rsplit(' ').next());
        Ok(value.with_context(|| format!("{node} has no {name}"))?.parse()?)
    }

    fn logs(&self) -> String {
        let tail = |path: PathBuf| {
            let log = std::fs::read_to_string(&path).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            format!(
                "--- {}\n{}\n",
                path.display(),
                lines[lines.len().saturating_sub(12)..].join("\n")
            )
        };
        let files = std::fs::read_dir(self.log_dir()).into_iter().flatten().flatten();
        files.map(|file| tail(file.path())).collect()
    }
}

/// Returns what a command prints. Some wait for longer than a test may take, so they are ended with their progress lines.
fn run(command: &mut Command) -> Result<String> {
    let (out, err) = (tempfile::NamedTempFile::new()?, tempfile::NamedTempFile::new()?);
    let mut child =
        command.stdin(Stdio::null()).stdout(out.reopen()?).stderr(err.reopen()?).spawn()?;
    let status = wait_for_exit(&mut child, PATIENCE)
        .or_else(|_| child.kill().and_then(|()| child.wait()))?;
    let (out, err) = (std::io::read_to_string(out)?, std::io::read_to_string(err)?);
    ensure!(status.success(), "{command:?}: {status}: {out}{err}");
    Ok(out)
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// One request: the status and the body of its response.
fn http(address: &str, method: &str, path: &str, body: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let head = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{method} {path} HTTP/1.0\r\n{head}\r\n\r\n{body}").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("an HTTP response")?;
    Ok((head.split(' ').nth(1).context("a status")?.parse()?, body.to_owned()))
}

fn scratch() -> Result<tempfile::TempDir> {
    let dir = tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()?;
    open_to_everyone(dir.path())?;
    Ok(dir)
}

/// A file of `tests/released`.
fn released_file(name: &str) -> PathBuf {
    // Cargo sets it for each run, so that a build may be moved.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| ".".into());
    Path::new(&package).join("released").join(name)
}

/// Not a test: rewrites the files of 0.1.0 from its binaries.
#[cfg(feature = "suites")]
#[test]
#[ignore = "rewrites committed files"]
fn regenerate_0_1() -> Result<()> {
    ensure!(std::env::var_os("SIXFOLD_REGENERATE").is_some(), "run `make upgrade-fixtures`");
    let release = Build::released_0_1()?;
    let lines = command_line::describe(&release, &[&command_line::FIRST])?;
    std::fs::write(released_file("command-line.txt"), lines)?;
    std::fs::write(released_file("outputs.txt"), outputs::describe(&release)?)?;
    fixture::write(&release)
}

/// The same for the later releases.
#[cfg(feature = "suites")]
#[test]
#[ignore = "rewrites committed files"]
fn regenerate_later() -> Result<()> {
    let part = std::env::var("SIXFOLD_REGENERATE").context("run `make upgrade-fixtures`")?;
    Release::for_each_built(|release| archived::regenerate(release, &part))
}
