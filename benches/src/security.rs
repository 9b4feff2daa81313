//! `security`: tpcb throughput with every protection on, against none. All clusters stay up and take turns.

use anyhow::{Context as _, Result};
use clap::Args;
use serde_json::json;

use crate::arguments::Common;
use crate::cpu;
use crate::pgbench::{Pgbench, SslMode};
use crate::report::{Column, Report, median};
use crate::sixfold::Sixfold;
use crate::system::System as _;

/// The share of throughput that everything together should keep.
const TARGET: f64 = 0.93;
/// Name, whether the cluster is the secure one, and the clients' mode. Each secure setup follows its baseline:
/// TLS between a client and PostgreSQL is PostgreSQL's own work, and costs a stock server the same.
const SETUPS: [(&str, bool, SslMode); 4] = [
    ("`--tls off`", false, SslMode::Disable),
    ("`--secure`", true, SslMode::Disable),
    ("`--tls off`, clients with TLS", false, SslMode::Require),
    ("`--secure`, clients with TLS", true, SslMode::Require),
];
const COLUMNS: &[Column] = &[
    ("Clients", "clients", 0),
    ("Cluster", "system", 0),
    ("tps", "tps", 0),
    ("Ratio", "ratio", 2),
    ("Target", "target", 2),
    ("Met", "met", 0),
];

/// How much load.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench security\n  \
    sixfold-bench security --clients 32 --seconds 30 --rounds 5")]
pub struct Arguments {
    /// pgbench scale factor.
    #[arg(long, default_value_t = 20)]
    scale: u32,
    /// Numbers of clients.
    #[arg(long, value_delimiter = ',', default_value = "8,32")]
    clients: Vec<u32>,
    #[command(flatten)]
    common: Common,
}

/// Measures.
///
/// # Errors
/// When a cluster or pgbench fails.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    let common = &arguments.common;
    let up = |options: &[&str]| -> Result<Sixfold> {
        let options = [&["--cache-size", "32GB"], options].concat();
        let cluster = Sixfold::up_with(common.files.sixfold(), &options, &[])?;
        let clients = Pgbench { port: cluster.endpoint_port(), sslmode: SslMode::Disable };
        clients.initialise(arguments.scale.into())?;
        clients.sql("checkpoint")?;
        settle(&cluster)?;
        Ok(cluster)
    };
    let (plain, secure) = (up(&["--tls", "off"])?, up(&["--secure"])?);
    for clients in &arguments.clients {
        let mut samples = SETUPS.map(|_| Vec::new());
        for _ in 0..common.rounds {
            for ((name, is_secure, sslmode), samples) in SETUPS.into_iter().zip(&mut samples) {
                let cluster = if is_secure { &secure } else { &plain };
                let to = Pgbench { port: cluster.endpoint_port(), sslmode };
                let tps = to.timed("tpcb-like", *clients, common.seconds)?;
                report.add(json!({"measure": "security_round", "system": name, "clients": clients, "tps": tps}))?;
                samples.push(tps);
                settle(cluster)?;
            }
        }
        let medians = samples.map(median);
        for (place, ((name, is_secure, _), tps)) in SETUPS.into_iter().zip(medians).enumerate() {
            let baseline = medians[place - usize::from(is_secure)].context("--rounds is 0")?;
            let ratio = tps.unwrap_or(0.0) / baseline;
            let met = if ratio >= TARGET { "Yes" } else { "**No**" };
            report.add(json!({
                "measure": "security", "system": name, "clients": clients, "tps": tps, "ratio": ratio,
                "target": is_secure.then_some(TARGET), "met": is_secure.then_some(met),
            }))?;
        }
    }
    let text = report.rows("security", COLUMNS);
    report.write_text(&common.files.table("security"), &text)
}

fn settle(cluster: &Sixfold) -> Result<()> {
    cpu::wait_until_idle(&[cluster.compute_pids()?, cluster.storage_pids()?].concat())
}
