//! `sixfold control` and six `sixfold node`, each its own process, ended when dropped.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use registry::Client;

/// Names of the six; the letter is the zone.
const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
/// Longest wait for them.
const PATIENCE: Duration = Duration::from_secs(60);

/// The processes.
pub struct Nodes {
    binary: PathBuf,
    dir: tempfile::TempDir,
    control: String,
    running: Vec<Child>,
}

impl Nodes {
    /// Starts all of them and waits until they are known to each other.
    ///
    /// # Errors
    /// When one does not get up.
    pub fn up(binary: Option<&Path>) -> Result<Nodes> {
        Nodes::at("127.0.0.1", binary)
    }

    /// The same on this IP address.
    ///
    /// # Errors
    /// As [`Nodes::up`].
    pub fn at(host: &str, binary: Option<&Path>) -> Result<Nodes> {
        let beside = std::env::current_exe()?.with_file_name("sixfold");
        let mut nodes = Nodes {
            binary: binary.map_or(beside, Path::to_path_buf),
            dir: tempfile::Builder::new().prefix("sixfold-bench-").tempdir()?,
            control: free_address(host)?,
            running: Vec::new(),
        };
        let control = nodes.control.clone();
        nodes.spawn("control", &["control", "--listen", &control])?;
        for name in NODES {
            let (zone, address) = (name.get(..1).context("a zone")?, free_address(host)?);
            let listen = ["--listen", &address, "--control", &control];
            nodes.spawn(name, &[&["node", "--name", name, "--az", zone][..], &listen].concat())?;
        }
        let begun = Instant::now();
        let registered = || nodes.control().topology().map_or(0, |known| known.nodes.len());
        while registered() < NODES.len() {
            ensure!(begun.elapsed() < PATIENCE, "the nodes do not register");
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(nodes)
    }

    fn spawn(&mut self, name: &str, arguments: &[&str]) -> Result<()> {
        let child = self.command(name, arguments)?.spawn();
        self.running.push(child.with_context(|| format!("start {}", self.binary.display()))?);
        Ok(())
    }

    /// `sixfold ARGUMENTS`, with a directory and a log of this name.
    ///
    /// # Errors
    /// When the log cannot be opened.
    pub fn command(&self, name: &str, arguments: &[&str]) -> Result<Command> {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.dir.path().join(format!("{name}.log")))?;
        let mut command = Command::new(&self.binary);
        command
            .args(arguments)
            .arg("--dir")
            .arg(self.dir.path().join(name))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        Ok(command)
    }

    /// The directory of all of them.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The control plane's address.
    #[must_use]
    pub fn control_address(&self) -> &str {
        &self.control
    }

    /// The control plane.
    #[must_use]
    pub fn control(&self) -> Client {
        Client::new(&self.control)
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for child in &mut self.running {
            if let Err(error) = child.kill().and_then(|()| child.wait().map(drop)) {
                eprintln!("ending a process: {error}");
            }
        }
    }
}

pub fn free_address(host: &str) -> Result<String> {
    Ok(TcpListener::bind((host, 0))?.local_addr()?.to_string())
}
