//! `failover`: how long writes through the router are away when the writer dies, hangs, is cut off, or is exchanged on
//! order, and whether anything acknowledged is gone.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use crate::arguments::Files;
use crate::ledger::Ledger;
use crate::load;
use crate::network::Network;
use crate::report::{Column, Report};
use crate::sixfold::Sixfold;
use crate::system::{connect, pg_bin};

/// Longest wait for anything.
const PATIENCE: Duration = Duration::from_secs(120);

/// What happens to the writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Event {
    /// `kill -9` of PostgreSQL and its daemon.
    Kill,
    /// SIGSTOP of both, as if the host hung.
    Stop,
    /// It reaches neither storage nor control plane any more, nor they it.
    Cut,
    /// It reaches the control plane, and only three storage nodes.
    Strand,
    /// `sixfold failover`.
    Switch,
}

/// What is done, and how often.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    sixfold-bench failover                                twenty of each, under pgbench\n  \
    sixfold-bench failover --events kill --rounds 5 --replicas 1\n  \
    sixfold-bench failover --events cut --rounds 5")]
pub struct Arguments {
    /// What happens to the writer.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill,stop,switch")]
    events: Vec<Event>,
    /// How often each.
    #[arg(long, default_value_t = 20)]
    rounds: u32,
    /// Read replicas.
    #[arg(long, default_value_t = 2)]
    replicas: u32,
    /// pgbench clients beside those that keep the ledger.
    #[arg(long, default_value_t = 8)]
    clients: u32,
    /// pgbench scale factor.
    #[arg(long, default_value_t = 10)]
    scale: u32,
    #[command(flatten)]
    files: Files,
}

const SUMMARY: [Column; 6] = [
    ("the writer", "event", 0),
    ("runs", "runs", 0),
    ("writes away, median ms", "median_ms", 0),
    ("90 %", "p90_ms", 0),
    ("worst", "worst_ms", 0),
    ("acknowledged, all there", "checked", 0),
];

/// Runs the measurement.
///
/// # Errors
/// When the cluster does not come back, or something acknowledged is gone.
pub fn run(arguments: &Arguments, report: &mut Report) -> Result<()> {
    let replicas = arguments.replicas.to_string();
    // Relays between the processes would cost the other events something.
    let cuts = |event: &Event| matches!(event, Event::Cut | Event::Strand);
    let cut = arguments.events.iter().any(cuts);
    let alike = !cut || arguments.events.iter().all(cuts);
    ensure!(alike, "cuts are measured by themselves: --events cut,strand");
    let network = cut.then(Network::new).transpose()?;
    let options = ["--replicas", &replicas];
    let binary = arguments.files.sixfold();
    let cluster = Sixfold::up_over(network.as_deref(), binary, &options, &[])?;
    load::initialise(&cluster, arguments.scale)?;
    Ledger::create(&mut connect(cluster.endpoint_port())?)?;
    for event in &arguments.events {
        let mut away = Vec::new();
        let mut checked = 0;
        for round in 0..arguments.rounds {
            let (took, promises) = one((&cluster, network.as_deref()), *event, arguments)?;
            checked += promises;
            let ms = took.as_secs_f64() * 1000.0;
            report.add(json!({
                "measure": "failover_run", "event": name(*event), "round": round, "away_ms": ms,
                "checked": promises,
            }))?;
            away.push(ms);
        }
        away.sort_by(f64::total_cmp);
        report.add(json!({
            "measure": "failover", "event": name(*event), "runs": away.len(),
            "median_ms": load::quantile(&away, 0.5), "p90_ms": load::quantile(&away, 0.9),
            "worst_ms": away.last(), "checked": checked,
        }))?;
    }
    report.write_text(&arguments.files.table("failover"), &report.rows("failover", &SUMMARY))
}

fn name(event: Event) -> &'static str {
    match event {
        Event::Kill => "killed",
        Event::Stop => "stopped",
        Event::Cut => "cut off",
        Event::Strand => "stranded",
        Event::Switch => "exchanged",
    }
}

/// One failover: how long writes were away, and how many promises were kept.
fn one(
    (cluster, network): (&Sixfold, Option<&Network>),
    event: Event,
    arguments: &Arguments,
) -> Result<(Duration, u64)> {
    let replicas = usize::try_from(arguments.replicas)?;
    let (writer, port) = (wait_for_all(cluster, replicas)?, cluster.endpoint_port());
    connect(port)?.batch_execute("truncate ledger_a, ledger_b")?;
    let ledger = Ledger::follow(&[port], 0, 4);
    let mut pgbench = pgbench(port, arguments.clients)?;
    ledger.wait_for_progress(200, PATIENCE)?;
    let relays = || network.context("a network that can be cut");
    let begun = Instant::now();
    match event {
        Event::Kill => drop(cluster.command(&["dev", "kill", &writer])?),
        Event::Stop => drop(cluster.command(&["dev", "kill", &writer, "--signal", "STOP"])?),
        Event::Cut => relays()?.cut(&writer),
        Event::Strand => relays()?.cut_from(&writer, &["a1", "a2", "b1"]),
        Event::Switch => drop(cluster.command(&["failover"])?),
    }
    let took = first_write(port, begun)?;
    if event == Event::Stop {
        cluster.command(&["dev", "kill", &writer, "--signal", "CONT"])?;
    }
    network.inspect(|network| network.join(&writer));
    ledger.ask_to_stop();
    let promises = ledger.stop();
    pgbench.wait().context("pgbench ends with its connections")?;
    let checked = promises.verify(&mut connect(port)?)?;
    if event == Event::Kill {
        cluster.command(&["dev", "start", &writer, "--no-wait"])?;
    }
    Ok((took, checked))
}

/// The moment when a write is taken again, since `begun`.
fn first_write(port: u16, begun: Instant) -> Result<Duration> {
    while begun.elapsed() < PATIENCE {
        // What reaches the old writer ends with its connection.
        let written = connect(port).and_then(|mut client| {
            Ok(client.batch_execute("insert into ledger_b values (-1, 0)")?)
        });
        if written.is_ok() {
            let took = begun.elapsed();
            connect(port)?.batch_execute("delete from ledger_b where client = -1")?;
            return Ok(took);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    bail!("nobody takes writes")
}

/// Waits until everybody is ready: the writer's name.
fn wait_for_all(cluster: &Sixfold, replicas: usize) -> Result<String> {
    let begun = Instant::now();
    loop {
        let status = cluster.status()?;
        let instances = status["instances"].as_array().context("instances")?;
        let ready = |role: &str| {
            let is = |i: &&Value| i["role"] == role && i["state"] == "ready";
            instances.iter().filter(is).cloned().collect::<Vec<Value>>()
        };
        let (writers, others) = (ready("writer"), ready("replica"));
        if let ([writer], true) = (&writers[..], others.len() >= replicas) {
            return Ok(writer["name"].as_str().context("a name")?.to_owned());
        }
        ensure!(begun.elapsed() < PATIENCE, "not all are ready: {status:#}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Load that ends when its server does.
fn pgbench(port: u16, clients: u32) -> Result<Child> {
    Command::new(pg_bin().join("pgbench"))
        .args(["-h", "127.0.0.1", "-U", "postgres", "-p", &port.to_string()])
        .args(["-n", "-c", &clients.to_string(), "-j", "2", "-T", "600", "postgres"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("start pgbench")
}
