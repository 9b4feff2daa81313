//! `attach`: how long a new replica takes until it answers, for databases of several sizes, beside a stock
//! standby, which copies the database first.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use postgres::Client;
use serde_json::json;

use crate::arguments::Files;
use crate::load;
use crate::report::{Column, Report};
use crate::sixfold::Sixfold;
use crate::stock::Stock;
use crate::system::{System, connect};

const NAME: &str = "replica-1";
const PATIENCE: Duration = Duration::from_secs(120);

/// Of what sizes, and how often.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench attach\n  \
    sixfold-bench attach --scales 1,200 --rounds 5")]
pub struct Arguments {
    /// pgbench scale factors: a scale is about 16 MB.
    #[arg(long, value_delimiter = ',', default_value = "1,20,100")]
    scales: Vec<u32>,
    /// New replicas of each system at each size.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    #[command(flatten)]
    files: Files,
}

const COLUMNS: [Column; 4] = [
    ("database, MB", "mb", 0),
    ("system", "system", 0),
    ("round", "round", 0),
    ("until it answers, s", "seconds", 2),
];

/// Runs the measurement.
///
/// # Errors
/// When a replica does not come up.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    let mut stock = Stock::up("alone")?;
    let sixfold = Sixfold::up(arguments.files.sixfold())?;
    for scale in &arguments.scales {
        for system in [&stock as &dyn System, &sixfold] {
            load::initialise(system, *scale)?;
        }
        let size = "select pg_database_size('postgres')";
        let bytes: i64 = connect(sixfold.port())?.query_one(size, &[])?.get(0);
        for round in 1..=arguments.rounds {
            let begun = Instant::now();
            let port = stock.add_standby(1)?;
            let took = answers(port, begun)?;
            stock.remove_standby()?;
            let attached = attach(&sixfold)?;
            for (system, took) in [("stock standby", took), ("sixfold", attached)] {
                report.add(json!({
                    "measure": "attach", "system": system, "round": round,
                    "mb": bytes as f64 / 1e6, "seconds": took.as_secs_f64(),
                }))?;
            }
        }
    }
    report.write_text(&arguments.files.table("attach"), &report.rows("attach", &COLUMNS))
}

/// Adds a replica, asks it something, and removes it: the time to the answer.
fn attach(cluster: &Sixfold) -> Result<Duration> {
    let begun = Instant::now();
    let said = cluster.command(&["replica", "add", NAME, "--no-wait"])?;
    let port = said.split_whitespace().last().context("a port")?.parse()?;
    let took = answers(port, begun)?;
    cluster.command(&["replica", "remove", NAME])?;
    Ok(took)
}

/// The time since `begun` when a server first answers.
fn answers(port: u16, begun: Instant) -> Result<Duration> {
    let ask = |mut client: Client| client.simple_query("select count(*) from pgbench_branches");
    while !connect(port).is_ok_and(|client| ask(client).is_ok()) {
        ensure!(begun.elapsed() < PATIENCE, "the replica does not answer");
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(begun.elapsed())
}
