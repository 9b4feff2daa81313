//! `bandwidth`: throughput at several speeds of the database host's link, and what a transaction costs that host,
//! beside a stock primary with two standbys. Clients run on the database host, so the link carries only the copies.
//!
//! Reading order: here, [`hosts`], [`ours`], [`workload`], [`plot`].

pub mod hosts;
mod ours;
mod plot;
mod workload;

use std::time::Instant;

use anyhow::Result;
use clap::Args;
use serde_json::json;

use crate::arguments::Files;
use crate::cpu;
use crate::report::{Report, median};
use crate::stock::Stock;
use crate::system::{System as _, connect, until_it_works};
use hosts::Hosts;
use ours::Ours;
use workload::Workload;

/// Fails while a standby is behind: what it has yet to be sent belongs to the run before.
const CAUGHT_UP: &str = "select 1 / (count(*) = 0)::int from pg_stat_replication \
                         where replay_lsn < pg_current_wal_flush_lsn()";

/// Which workloads, over which links.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench bandwidth\n  \
    sixfold-bench bandwidth --workloads tpcb --megabits 100 --wal-compression zstd\n\n\
    It needs root for its network namespaces, and changes nothing outside them.")]
pub struct Arguments {
    /// Workloads.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "tpcb,sysbench")]
    workloads: Vec<Workload>,
    /// Speeds of the link, in Mbit/s; 0 for no limit.
    #[arg(long, value_delimiter = ',', default_value = "0,100,50,25")]
    megabits: Vec<u32>,
    /// pgbench scale factor.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=20_000))]
    scale: u64,
    /// Clients.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=90))]
    clients: u32,
    /// Checkpoint cycles of each measurement; the table shows medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    cycles: u32,
    /// Seconds of load between two checkpoints.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Stock's wal_compression.
    #[arg(long, default_value = "lz4", value_parser = ["off", "pglz", "lz4", "zstd"])]
    wal_compression: String,
    #[command(flatten)]
    files: Files,
}

/// One checkpoint cycle. Costs are the database host's, per transaction.
struct Cycle {
    tps: f64,
    sent_bytes: f64,
    written_bytes: f64,
    cpu_microseconds: f64,
}

/// A line of the table: stock's cycles and Sixfold's.
struct Line {
    workload: Workload,
    megabits: u32,
    cycles: [Vec<Cycle>; 2],
}

impl Line {
    fn title(&self) -> String {
        match self.megabits {
            0 => format!("{}, no limit", self.workload.name()),
            speed => format!("{}, {speed} Mbit/s", self.workload.name()),
        }
    }

    fn medians(&self, figure: fn(&Cycle) -> f64) -> [f64; 2] {
        self.cycles.each_ref().map(|cycles| median(cycles.iter().map(figure)).unwrap_or_default())
    }

    fn markdown(&self) -> String {
        let figures: [fn(&Cycle) -> f64; 4] = [
            |cycle| cycle.tps,
            |cycle| cycle.sent_bytes,
            |cycle| cycle.written_bytes,
            |cycle| cycle.cpu_microseconds,
        ];
        let cell =
            |[stock, ours]: [f64; 2]| format!("{stock:.0} → {ours:.0} ({:.2})", ours / stock);
        let cells = figures.map(|figure| cell(self.medians(figure)));
        format!("| {} | {} |\n", self.title(), cells.join(" | "))
    }
}

/// Measures, and writes the table and its plot.
///
/// # Errors
/// When a system or a client fails, or namespaces cannot be created.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    let hosts = Hosts::create()?;
    let mut lines = Vec::new();
    for workload in &arguments.workloads {
        lines.extend(measure(arguments, report, &hosts, *workload)?);
    }
    let head = "| Stock → Sixfold (ratio) | Transactions a second | Bytes sent | Bytes written | CPU, µs |\n\
                |---|---|---|---|---|\n";
    let text = head.to_owned() + &lines.iter().map(Line::markdown).collect::<String>();
    eprintln!("\n{text}");
    let table = arguments.files.table("bandwidth");
    report.write_text(&table, &text)?;
    Ok(std::fs::write(table.with_extension("svg"), plot::svg(&lines))?)
}

fn measure(
    arguments: &Arguments,
    report: &mut Report,
    hosts: &Hosts,
    workload: Workload,
) -> Result<Vec<Line>> {
    eprintln!("loading the data of {} ...", workload.name());
    hosts.set_speed(0)?;
    let settings = format!("listen_addresses='*'\nwal_compression={}", arguments.wal_compression);
    let mut stock = Stock::with("standbys2", &settings)?;
    let ours = Ours::up(hosts, arguments.files.sixfold())?;
    let systems = [
        ("stock", stock.port(), stock.compute_pids()?),
        ("sixfold", ours.port, vec![ours.writer.id()]),
    ];
    for (_, port, _) in systems.iter().rev() {
        workload.load(arguments, *port)?;
        connect(*port)?.batch_execute("checkpoint")?;
    }
    stock.quorum_across(hosts)?;
    let everything =
        [stock.compute_pids()?, stock.storage_pids()?, vec![std::process::id()]].concat();
    let mut lines = Vec::new();
    for megabits in arguments.megabits.iter().copied() {
        hosts.set_speed(megabits)?;
        let mut line = Line { workload, megabits, cycles: Default::default() };
        for _ in 0..arguments.cycles {
            for ((name, port, pids), cycles) in systems.iter().zip(&mut line.cycles) {
                cpu::wait_until_idle(&everything)?;
                crate::disk::sync(stock.dir())?;
                let cycle = run_cycle(arguments, hosts, workload, *port, pids)?;
                report.add(json!({
                    "measure": "bandwidth", "system": name, "workload": workload.name(),
                    "megabits": megabits, "tps": cycle.tps, "sent_bytes": cycle.sent_bytes,
                    "written_bytes": cycle.written_bytes, "cpu_us": cycle.cpu_microseconds,
                }))?;
                cycles.push(cycle);
            }
        }
        lines.push(line);
    }
    Ok(lines)
}

/// The checkpoint at the end counts in the costs, but not in the time.
fn run_cycle(
    arguments: &Arguments,
    hosts: &Hosts,
    workload: Workload,
    port: u16,
    pids: &[u32],
) -> Result<Cycle> {
    let costs = || -> Result<[f64; 3]> {
        let bytes = [hosts.sent_bytes()?, cpu::bytes_written_by(pids)?];
        Ok([bytes[0] as f64, bytes[1] as f64, cpu::seconds_of(pids)? * 1e6])
    };
    let before = costs()?;
    let tps = workload.run(arguments, port)?;
    connect(port)?.batch_execute("checkpoint")?;
    until_it_works(port, CAUGHT_UP, Instant::now())?;
    let after = costs()?;
    let [sent_bytes, written_bytes, cpu_microseconds] =
        std::array::from_fn(|at| (after[at] - before[at]) / tps / f64::from(arguments.seconds));
    Ok(Cycle { tps, sent_bytes, written_bytes, cpu_microseconds })
}
