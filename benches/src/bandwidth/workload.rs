//! The two workloads: their data, and one timed run.

use std::process::Command;

use anyhow::{Context as _, Result};
use clap::ValueEnum;

use super::Arguments;
use crate::pgbench::{Pgbench, SslMode};
use crate::system::run;

/// sysbench has this many tables, with so many rows each per unit of scale: about half of pgbench's bytes.
const TABLES: u64 = 4;
const ROWS_PER_SCALE: u64 = 8_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Workload {
    /// pgbench's tpcb-like, with random bytes in the place of each account's blanks.
    Tpcb,
    /// sysbench's oltp_write_only, with uniformly chosen rows.
    Sysbench,
}

fn pgbench(port: u16) -> Pgbench {
    Pgbench { port, sslmode: SslMode::Disable }
}

fn sysbench(arguments: &Arguments, port: u16, words: &[&str]) -> Result<String> {
    run(Command::new("sysbench")
        .args(["oltp_write_only", "--db-driver=pgsql", "--rand-type=uniform"])
        .args(["--pgsql-host=127.0.0.1", "--pgsql-user=postgres", "--pgsql-db=postgres"])
        .args([format!("--pgsql-port={port}"), format!("--tables={TABLES}")])
        .arg(format!("--table-size={}", arguments.scale * ROWS_PER_SCALE))
        .args(words)
        .env("PGSSLMODE", "disable"))
    .context("sysbench failed; `make install-bench` installs it")
}

impl Workload {
    pub fn name(self) -> &'static str {
        match self {
            Workload::Tpcb => "TPC-B",
            Workload::Sysbench => "sysbench write-only",
        }
    }

    pub fn load(self, arguments: &Arguments, port: u16) -> Result<()> {
        let scale = arguments.scale;
        if self == Workload::Sysbench {
            sysbench(arguments, port, &["--threads=2", "prepare"])?;
        } else {
            pgbench(port).initialise_steps("dt", scale)?;
            pgbench(port).sql(&format!(
                "alter table pgbench_accounts alter filler type bytea using null;
                 insert into pgbench_branches select n, 0 from generate_series(1, {scale}) n;
                 insert into pgbench_tellers select n, (n + 9) / 10, 0 from generate_series(1, {scale} * 10) n;
                 insert into pgbench_accounts
                 select n, (n + 99999) / 100000, 0, substr(sha512(int4send(n)) || sha256(int4send(n)), 1, 84)
                 from generate_series(1, {scale} * 100000) n"
            ))?;
            pgbench(port).initialise_steps("p", scale)?;
        }
        pgbench(port).sql("vacuum analyze").map(drop)
    }

    /// Transactions per second.
    pub fn run(self, arguments: &Arguments, port: u16) -> Result<f64> {
        let Arguments { clients, seconds, .. } = *arguments;
        if self == Workload::Tpcb {
            return pgbench(port).timed("tpcb-like", clients, seconds);
        }
        let words = [&format!("--threads={clients}"), &format!("--time={seconds}"), "run"];
        let output = sysbench(arguments, port, &words)?;
        let line = output.lines().find(|line| line.trim_start().starts_with("transactions:"));
        let rate = line.and_then(|line| line.split_once('(')?.1.split(' ').next());
        Ok(rate.with_context(|| format!("sysbench printed no rate: {output}"))?.parse()?)
    }
}
