//! pgbench and psql against one port, with prepared statements and without a log of transactions.

use std::io::Write as _;
use std::process::Command;

use anyhow::{Context as _, Result};
use clap::ValueEnum;

use crate::system::{pg_bin, run};

/// libpq's `sslmode`. `prefer` is left out: it would depend on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SslMode {
    /// No TLS.
    Disable,
    /// TLS.
    Require,
}

impl SslMode {
    /// As libpq spells it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            SslMode::Disable => "disable",
            SslMode::Require => "require",
        }
    }
}

/// How clients connect.
#[derive(Clone, Copy, Debug)]
pub struct Pgbench {
    /// On this machine.
    pub port: u16,
    /// With or without TLS.
    pub sslmode: SslMode,
}

impl Pgbench {
    /// `pgbench -i`.
    ///
    /// # Errors
    /// When pgbench fails.
    pub fn initialise(self, scale: u64) -> Result<()> {
        self.initialise_steps("dtgvp", scale)
    }

    /// `pgbench -i -I STEPS`.
    ///
    /// # Errors
    /// When pgbench fails.
    pub fn initialise_steps(self, steps: &str, scale: u64) -> Result<()> {
        run(self.program("pgbench").args(["-iq", "-I", steps, "-s", &scale.to_string()])).map(drop)
    }

    /// Transactions per second of a built-in workload.
    ///
    /// # Errors
    /// When pgbench fails.
    pub fn timed(self, workload: &str, clients: u32, seconds: u32) -> Result<f64> {
        self.tps(clients, &["-b", workload, "-T", &seconds.to_string()])
    }

    /// Connections per second, each with one query of select-only.
    ///
    /// # Errors
    /// When pgbench fails.
    pub fn connections(self, clients: u32, seconds: u32) -> Result<f64> {
        self.tps(clients, &["-b", "select-only", "--connect", "-T", &seconds.to_string()])
    }

    /// Lookups per second of select-only's statement. As a script, since the built-in workloads read a table first.
    ///
    /// # Errors
    /// When pgbench fails.
    pub fn lookups(self, scale: u64, clients: u32, each: u64) -> Result<f64> {
        let mut script = tempfile::NamedTempFile::new()?;
        writeln!(script, "\\set aid random(1, {})", scale * 100_000)?;
        writeln!(script, "select abalance from pgbench_accounts where aid = :aid;")?;
        self.tps(clients, &["-f", &script.path().to_string_lossy(), "-t", &each.to_string()])
    }

    /// Runs statements, and returns the rows without a header.
    ///
    /// # Errors
    /// When a statement fails.
    pub fn sql(self, statements: &str) -> Result<String> {
        run(self.program("psql").args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-c", statements]))
    }

    fn tps(self, clients: u32, arguments: &[&str]) -> Result<f64> {
        let mut command = self.program("pgbench");
        command.args(["-n", "-M", "prepared", "-c", &clients.to_string()]);
        let output = run(command.args(["-j", &clients.min(2).to_string()]).args(arguments))?;
        let tps = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
        Ok(tps.with_context(|| format!("pgbench printed no tps: {output}"))?.parse()?)
    }

    fn program(self, name: &str) -> Command {
        let mut command = Command::new(pg_bin().join(name));
        command.args(["-h", "127.0.0.1", "-U", "postgres", "-p", &self.port.to_string()]);
        command.env("PGDATABASE", "postgres").env("PGSSLMODE", self.sslmode.as_str());
        command
    }
}
