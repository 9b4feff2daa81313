//! Sessions and sysbench.

use std::net::TcpStream;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

pub type Session = mywire::Client<TcpStream>;

/// A stock replica takes minutes to delete rows without a primary key.
const PATIENCE: Duration = Duration::from_secs(600);

/// A child that is asked to stop when it is dropped.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        // SAFETY: kill(2) touches no memory of ours.
        unsafe { libc::kill(self.0.id().cast_signed(), libc::SIGTERM) };
        self.0.wait().ok();
    }
}

pub fn until<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(_) if begun.elapsed() < PATIENCE => std::thread::sleep(Duration::from_millis(1)),
            outcome => return outcome,
        }
    }
}

pub fn login(port: u16) -> Result<Session> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_nodelay(true)?;
    Ok(Session::login(stream, "root", "")?)
}

pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "{command:?} failed: {text}");
    Ok(text)
}

/// The ports of a writer and of a replica.
#[derive(Clone, Copy)]
pub struct Ports(pub u16, pub u16);

pub fn number_after(text: &str, label: &str) -> Result<f64> {
    let (_, rest) = text.split_once(label).with_context(|| format!("no {label} in {text}"))?;
    Ok(rest.split_whitespace().next().unwrap_or_default().parse()?)
}

/// Connects anew for each look, because a replica may start another server.
pub fn catch_up(ports: Ports) -> Result<()> {
    let read = "SELECT n FROM sbtest.mark";
    let written = login(ports.0)?.query(&format!("UPDATE sbtest.mark SET n = n + 1; {read}"))?;
    until(|| {
        std::thread::sleep(Duration::from_millis(50));
        (login(ports.1)?.query(read)? == written).then_some(()).context("behind")
    })
}

/// sysbench on four tables.
#[derive(Clone, Copy)]
pub struct Sysbench {
    /// In each table.
    pub rows: u32,
    /// The length of one measurement.
    pub seconds: u32,
}

impl Sysbench {
    pub fn command(self, ports: Ports, workload: &str) -> Command {
        let mut command = Command::new("sysbench");
        command.args([workload, "--mysql-host=127.0.0.1", "--mysql-user=root", "--tables=4"]);
        command.arg(format!("--mysql-port={}", ports.0)).arg(format!("--table-size={}", self.rows));
        command
    }

    /// Runs for the length of one measurement.
    pub fn timed(self, ports: Ports, workload: &str) -> Command {
        let mut command = self.command(ports, workload);
        command.arg(format!("--time={}", self.seconds));
        command
    }

    /// Creates its tables, and the one that [`catch_up`] needs.
    pub fn prepare(self, ports: Ports) -> Result<()> {
        login(ports.0)?.query(
            "CREATE DATABASE sbtest; CREATE TABLE sbtest.mark (id INT PRIMARY KEY, n BIGINT) SELECT 1 AS id, 0 AS n",
        )?;
        output(self.command(ports, "oltp_write_only").arg("prepare"))?;
        catch_up(ports)
    }
}
