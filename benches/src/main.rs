//! Side-by-side benchmarks. Without arguments: [`hosts`], Sixfold beside a primary with two standbys on equal hosts.
//! The [`table`] compares the two without limits of memory and disk.
//!
//! With options but no subcommand: commits, reads and opening, all systems alternating in one run.
//! The systems: stock PostgreSQL alone; stock with six hot standbys, `ANY 4`; stock with six
//! `pg_receivewal`, `ANY 4`; Sixfold with six storage nodes. All are set up first and stay up, so
//! that each measurement of one is followed at once by the same measurement of the next and the
//! machine's mood is shared. Every result is a JSON line on standard output; a table follows in the
//! file given by `--table`.
//!
//! Reading order: [`arguments`], [`system`] (what is measured), [`stock`] and [`sixfold`] (setting it up), [`load`]
//! (pgbench), [`cpu`] (who spent the time), [`opening`] (cold start), [`report`]; [`redo`], [`grey`],
//! [`repair`], [`router`], [`security`], [`space`], [`restart`] (over [`filled`] stores), [`scale`] and [`flood`] (over [`storage`] without
//! PostgreSQL), [`failover`], [`attach`] and [`lag`] are measurements of their own.

mod arguments;
mod attach;
mod backup;
mod bandwidth;
mod blue_green;
mod cpu;
mod databases;
mod delay;
mod disk;
mod failover;
mod filled;
mod fleet;
mod flood;
mod forwarding;
mod global;
mod grey;
// The end-to-end suites' own: nothing may depend on their crate.
#[path = "../../tests/src/faults/hold.rs"]
mod hold;
mod hosts;
mod idle_replicas;
mod import;
mod lag;
mod large;
#[expect(dead_code, reason = "the suites use more of it")]
#[path = "../../tests/src/workloads/ledger.rs"]
mod ledger;
mod load;
mod logical_import;
mod metrics;
mod mysql;
#[expect(dead_code, reason = "the suites use more of it")]
#[path = "../../tests/src/faults/network.rs"]
mod network;
mod opening;
mod operation;
mod pgbench;
mod prewarm;
mod redo;
mod repair;
mod report;
mod restart;
mod router;
#[expect(dead_code, reason = "the suites use more of it")]
#[path = "../../tests/src/faults/s3_proxy.rs"]
mod s3_proxy;
mod sampling;
mod scale;
mod security;
mod sixfold;
mod space;
mod stock;
mod storage;
mod system;
mod table;
mod tables;
#[expect(dead_code, reason = "the suites use more of it")]
#[path = "../../tests/src/faults/wan.rs"]
mod wan;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};

use crate::arguments::Common;
use crate::report::Report;
use crate::system::System;

#[global_allocator]
static ALLOCATOR: scale::Counting = scale::Counting;

/// Measures Sixfold beside stock PostgreSQL on this machine. Without arguments, runs `hosts`; with options but
/// no subcommand, compares with six synchronous copies.
#[derive(Parser, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  \
    sixfold-bench\n  \
    sixfold-bench hosts --cases tpcb\n  \
    sixfold-bench table --rows tpcb,select\n  \
    sixfold-bench --scale 50 --rounds 1\n  \
    sixfold-bench --systems alone,sixfold --workloads tpcb-like --clients 8 --seconds 10\n  \
    sixfold-bench --only opening\n  \
    sixfold-bench redo --rounds 5\n  \
    sixfold-bench grey\n  \
    sixfold-bench repair\n  \
    sixfold-bench router\n  \
    sixfold-bench security\n  \
    sixfold-bench space --seconds 60\n  \
    sixfold-bench flood --megabytes 10\n  \
    sixfold-bench failover --rounds 5\n  \
    sixfold-bench attach\n  \
    sixfold-bench lag\n  \
    sixfold-bench restart --gibibytes 10\n  \
    sixfold-bench scale --tebibytes 1,10,128"
)]
pub struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Systems to measure, in turn.
    #[arg(long, value_delimiter = ',', default_value = "alone,standbys6,receivers6,sixfold")]
    systems: Vec<String>,
    /// pgbench's built-in workloads.
    #[arg(long, value_delimiter = ',', default_value = "tpcb-like,simple-update,select-only")]
    workloads: Vec<String>,
    /// Numbers of clients.
    #[arg(long, value_delimiter = ',', default_value = "8,32")]
    clients: Vec<u32>,
    /// pgbench scale factor.
    #[arg(long, default_value_t = 50)]
    scale: u32,
    /// Only `load` or only `opening`.
    #[arg(long)]
    only: Option<String>,
    #[command(flatten)]
    common: Common,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Sixfold beside a primary with two standbys, on hosts with equal limits of memory and disk (the default).
    Hosts(hosts::Arguments),
    /// The same two through Sixfold's router, with unlimited memory and disk: cached work, bulk work and cold reads.
    Table(table::Arguments),
    /// Throughput and costs of the database host when its network link is the limit.
    Bandwidth(bandwidth::Arguments),
    /// Time and memory of a load, a failover, a clone, a rebuild and a restore with 3 and with 30 GB.
    Large(large::Arguments),
    /// A volume of 13,108 groups on 12 nodes, repairs on 6 to 24 nodes, and the control plane with 300.
    Fleet(fleet::Arguments),
    /// Replays one log with stock PostgreSQL's recovery and with ours, in turn.
    Redo(redo::Arguments),
    /// Commits and page reads while one node is stopped, slow, or has slow syncs.
    Grey(grey::Arguments),
    /// Repair of a wiped node beside a plain copy, and commits meanwhile.
    Repair(repair::Arguments),
    /// Queries and connections directly, through the router, HAProxy and PgBouncer.
    Router(router::Arguments),
    /// Throughput with TLS and encryption at rest, against neither.
    Security(security::Arguments),
    /// A node with gigabytes of segments, from its start to the first page.
    Restart(restart::Arguments),
    /// Memory, open time and traffic of driver, node and control plane for volumes of terabytes.
    Scale(scale::Arguments),
    /// Endless updates: write amplification, disk use, commits with background work on and off.
    Space(space::Arguments),
    /// One volume's commits alone and beside another volume's flood, in turn.
    Flood(flood::Arguments),
    /// The share of the database host's CPU that sampling its sessions takes.
    Sampling(sampling::Arguments),
    /// How long writes are away when the writer dies, hangs, is cut off, or is exchanged.
    Failover(failover::Arguments),
    /// From a failover to 90 % of the read rate, with and without prewarming.
    Prewarm(prewarm::Arguments),
    /// From creating a cluster or waking a paused one to its first query, and what paused clusters cost.
    Operation(operation::Arguments),
    /// Time and memory with 2,000 and with 20,000 tables.
    Tables(tables::Arguments),
    /// How long a new replica takes until it answers, beside a stock standby.
    Attach(attach::Arguments),
    /// How long after a commit a replica shows it, beside stock streaming replication.
    Lag(lag::Arguments),
    /// The CPU time of replicas without readers, and the page reads that they add on the storage nodes.
    IdleReplicas(idle_replicas::Arguments),
    /// Plain reads on a replica that forwards writes, beside another build.
    Forwarding(forwarding::Arguments),
    /// A second region: lag, bytes, CPU, a partition, switchover and failover, beside a stock standby.
    Global(global::Arguments),
    /// A backup's restore times, gaps, size, requests and memory, beside pgBackRest on the same object store.
    Backup(backup::Arguments),
    /// The MySQL edition beside a stock server with two semi-synchronous replicas, without its binary log, and while a replica moves.
    Mysql(mysql::Arguments),
    /// Import of a running server beside pg_basebackup: time, memory and the cutover's pause.
    Import(import::Arguments),
    /// Logical import of a running server: the time of its comparison, and the cutover's pause.
    LogicalImport(logical_import::Arguments),
    /// A major upgrade by blue/green beside one in place: the time to a ready green, its comparison, and both pauses.
    BlueGreen(blue_green::Arguments),
}

fn main() -> Result<()> {
    let arguments = match std::env::args_os().len() {
        1 => Arguments::parse_from(["sixfold-bench", "hosts"]),
        _ => Arguments::parse(),
    };
    let mut report = Report::default();
    match &arguments.command {
        Some(Command::Hosts(arguments)) => return hosts::run(arguments, &mut report),
        Some(Command::Table(arguments)) => return table::run(arguments, &mut report),
        Some(Command::Bandwidth(arguments)) => return bandwidth::run(arguments, &mut report),
        Some(Command::Fleet(arguments)) => return fleet::run(arguments, &mut report),
        Some(Command::Large(arguments)) => return large::run(arguments, &mut report),
        Some(Command::Redo(arguments)) => return redo::run(arguments, &mut report),
        Some(Command::Grey(arguments)) => return grey::run(arguments, &mut report),
        Some(Command::Repair(arguments)) => return repair::run(arguments, &mut report),
        Some(Command::Router(arguments)) => return router::run(arguments, &mut report),
        Some(Command::Security(arguments)) => return security::run(arguments, &mut report),
        Some(Command::Restart(arguments)) => return restart::run(arguments, &mut report),
        Some(Command::Scale(arguments)) => return scale::run(arguments, &mut report),
        Some(Command::Space(arguments)) => return space::run(arguments, &mut report),
        Some(Command::Sampling(arguments)) => return sampling::run(arguments, &mut report),
        Some(Command::Flood(arguments)) => return flood::run(arguments, &mut report),
        Some(Command::Failover(arguments)) => return failover::run(arguments, &mut report),
        Some(Command::Prewarm(arguments)) => return prewarm::run(arguments, &mut report),
        Some(Command::Operation(arguments)) => return operation::run(arguments, &mut report),
        Some(Command::Tables(arguments)) => return tables::run(arguments, &mut report),
        Some(Command::Attach(arguments)) => return attach::run(arguments, &mut report),
        Some(Command::Backup(arguments)) => return backup::run(arguments),
        Some(Command::BlueGreen(arguments)) => return blue_green::run(arguments, &mut report),
        Some(Command::Import(arguments)) => return import::run(arguments, &mut report),
        Some(Command::LogicalImport(arguments)) => {
            return logical_import::run(arguments, &mut report);
        }
        Some(Command::Global(arguments)) => return global::run(arguments, &mut report),
        Some(Command::Forwarding(arguments)) => return forwarding::run(arguments, &mut report),
        Some(Command::IdleReplicas(arguments)) => {
            return idle_replicas::run(arguments, &mut report);
        }
        Some(Command::Lag(arguments)) => return lag::run(arguments, &mut report),
        Some(Command::Mysql(arguments)) => return mysql::run(arguments),
        None => {}
    }
    let wants = |part: &str| arguments.only.as_deref().is_none_or(|only| only == part);
    if wants("load") {
        let mut systems = set_up(&arguments)?;
        for _ in 0..arguments.common.rounds {
            for workload in &arguments.workloads {
                for clients in &arguments.clients {
                    for system in &mut systems {
                        let seconds = arguments.common.seconds;
                        report.add(load::run(system.as_mut(), workload, *clients, seconds)?)?;
                    }
                }
            }
        }
    }
    if wants("opening") {
        opening::run(&arguments, &mut report)?;
    }
    report.write_table(&arguments.common.files.table("benchmarks"))
}

fn set_up(arguments: &Arguments) -> Result<Vec<Box<dyn System>>> {
    arguments
        .systems
        .iter()
        .map(|name| {
            eprintln!("setting up {name}, scale {} ...", arguments.scale);
            let mut system: Box<dyn System> = match name.as_str() {
                "sixfold" => Box::new(sixfold::Sixfold::up(arguments.common.files.sixfold())?),
                _ => Box::new(stock::Stock::up(name)?),
            };
            load::initialise(system.as_ref(), arguments.scale)?;
            system.quorum().with_context(|| format!("set up {name}"))?;
            Ok(system)
        })
        .collect()
}
