//! `router`: the cost of each way to the same server, measured in turn.
//!
//! Reading order: here, [`proxy`] (starting the proxies).

mod proxy;

use anyhow::{Context as _, Result};
use clap::Args;
use serde_json::{Value, json};

use crate::arguments::Load;
use crate::cpu;
use crate::pgbench::{Pgbench, SslMode};
use crate::report::{Column, Report, median};
use crate::sixfold::Sixfold;
use crate::system::System as _;
use proxy::Proxy;

const COLUMNS: &[Column] = &[
    ("Measurement", "what", 0),
    ("Path", "system", 0),
    ("Per second", "tps", 0),
    ("Ratio to direct", "of_direct", 2),
    ("Proxy CPU, µs each", "proxy_cpu_us", 1),
];

/// Queries and connections, directly and through what leads to the server.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench router\n  \
    sixfold-bench router --clients 32 --rounds 1 --seconds 10\n  \
    sixfold-bench router --sslmode require\n\n\
    HAProxy and PgBouncer (Debian: haproxy, pgbouncer) are left out when they are not installed, and PgBouncer\n\
    with TLS.")]
pub struct Arguments {
    /// pgbench scale factor.
    #[arg(long, default_value_t = 10)]
    scale: u32,
    /// libpq's sslmode.
    #[arg(long, value_enum, default_value_t = SslMode::Disable)]
    sslmode: SslMode,
    #[command(flatten)]
    load: Load,
}

/// A way to the server.
struct Way {
    name: &'static str,
    port: u16,
    /// The process in between.
    pid: Option<u32>,
}

/// Measures.
///
/// # Errors
/// When the cluster, a proxy or pgbench fails.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    let Load { clients, common } = &arguments.load;
    let cluster = Sixfold::up(common.files.sixfold())?;
    let to = |port| Pgbench { port, sslmode: arguments.sslmode };
    to(cluster.port()).initialise(arguments.scale.into())?;
    let mut proxies = vec![Proxy::router(&cluster)?];
    proxies.extend(Proxy::haproxy(cluster.port())?);
    if arguments.sslmode == SslMode::Disable {
        proxies.extend(Proxy::pgbouncer(cluster.port())?);
    }
    let router = Some(cluster.node_pid("router")?);
    let mut ways = vec![
        Way { name: "direct", port: cluster.port(), pid: None },
        Way { name: "router, same host", port: cluster.endpoint_port(), pid: router },
    ];
    ways.extend(proxies.iter().map(|it| Way { name: it.name, port: it.port, pid: Some(it.pid()) }));
    // The first run sets hint bits and fills the buffers.
    to(cluster.port()).timed("select-only", *clients, common.seconds.div_ceil(4))?;
    for what in ["queries", "connections"] {
        let mut runs = Vec::new();
        for _ in 0..common.rounds {
            for way in &ways {
                let before = cpu::seconds_of(way.pid.as_slice())?;
                let tps = match what {
                    "queries" => to(way.port).timed("select-only", *clients, common.seconds)?,
                    _ => to(way.port).connections(*clients, common.seconds)?,
                };
                let used = cpu::seconds_of(way.pid.as_slice())? - before;
                let each = way.pid.map(|_| used * 1e6 / (tps * f64::from(common.seconds)));
                let run = json!({
                    "measure": "router_round", "what": what, "system": way.name, "clients": clients,
                    "tps": tps, "proxy_cpu_us": each,
                });
                runs.push(run.clone());
                report.add(run)?;
            }
        }
        summarise(what, &ways, &runs, report)?;
    }
    let text = report.rows("router", COLUMNS);
    report.write_text(&common.files.table("router"), &text)
}

/// Adds each way's medians.
fn summarise(what: &str, ways: &[Way], runs: &[Value], report: &mut Report) -> Result<()> {
    let of = |name: &str, field: &str| {
        median(
            runs.iter().filter(|run| run["system"] == name).filter_map(|run| run[field].as_f64()),
        )
    };
    let direct = of("direct", "tps").context("--rounds is 0")?;
    for way in ways {
        let tps = of(way.name, "tps");
        report.add(json!({
            "measure": "router", "what": what, "system": way.name, "tps": tps,
            "of_direct": tps.map(|tps| tps / direct), "proxy_cpu_us": of(way.name, "proxy_cpu_us"),
        }))?;
    }
    Ok(())
}
