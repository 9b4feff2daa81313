//! `make soak HOURS=2`: a cluster under load with a fault every half minute, and whether anything was lost.
//!
//! Loads: pgbench, the ledger (acknowledged numbers in two tables), and a bank whose sum must hold in
//! every snapshot. Faults hit one storage node at a time (kill, stop, slow, partition, wipe, lost for
//! good, bytes of its files flipped), or the writer, whom a replica succeeds: its host is lost or half alive, or
//! all logs are blocked. The report lists them, with the longest pause of writes for each kind. Clients come
//! through the router. In the end every group must have six healthy members, every promise be kept, amcheck and
//! the volume compare be clean.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use postgres::Client;
use serde_json::Value;
use tests::cluster::connect_to;
use tests::faults::instance_disk::{promote_on_own_disk, remove_own_disk};
use tests::faults::log_pipe::LogPipe;
use tests::hosts::is;
use tests::network::Loss;
use tests::tools::{amcheck, pgbench};
use tests::{Cluster, Ledger, Moments, Network, NodeDisk, Options, SmallDisk};

/// Small groups, so that there are several of them, and more come meanwhile.
const GROUP_SIZE: &str = "16MB";
/// Between two faults.
const EVERY: Duration = Duration::from_secs(30);
/// What is corrupted is found before the next fault.
const SCRUB_SECONDS: &str = "10";
/// How long the cluster may take to be whole again at the end.
const WHOLE_WITHIN: Duration = Duration::from_secs(900);
/// Accounts of the bank, and what is in each at first.
const ACCOUNTS: i64 = 50;
const BALANCE: i64 = 1_000;
const NODES: [&str; 9] = ["a1", "a2", "a3", "b1", "b2", "b3", "c1", "c2", "c3"];
const INSTANCES: [&str; 3] = ["writer", "replica-1", "replica-2"];
/// How long a host stays half alive after another has taken over.
const SICK_FOR: Duration = Duration::from_secs(5);
const USAGE: &str = "usage: soak [--hours NUMBER] [--report FILE] [--faults NAME,NAME...]";

/// What is done to a node, or to the writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// Killed, and started again some seconds later.
    Kill,
    /// Stopped for some seconds.
    Stop,
    /// Stopped nine tenths of the time for some seconds.
    Slow,
    /// Cut off from everybody for some seconds.
    Partition,
    /// Killed, its disk thrown away, started again.
    Wipe,
    /// Killed with its disk and left so until others have its segments.
    Lose,
    /// Bytes of one of its files flipped while it runs.
    Corrupt,
    /// The host of whoever writes is lost with its disk, and comes back.
    Writer,
    /// The large pieces that the writer and one zone's nodes send to others are lost.
    LargePackets,
    /// They are not heard by others, or do not hear them.
    OneWay,
    /// The writer's disk hangs.
    HungDisk,
    /// The pipe that all processes log to is full, and the writer stands still until it is replaced.
    FullLog,
}

const FAULTS: [Fault; 12] = [
    Fault::Kill,
    Fault::Stop,
    Fault::Slow,
    Fault::Partition,
    Fault::Wipe,
    Fault::Lose,
    Fault::Corrupt,
    Fault::Writer,
    Fault::LargePackets,
    Fault::OneWay,
    Fault::HungDisk,
    Fault::FullLog,
];

/// The cluster, and the means to break it.
#[derive(Clone, Copy)]
struct Rig<'a> {
    cluster: &'a Cluster,
    network: &'a Network,
    log: &'a LogPipe,
}

/// A fault that was injected.
struct Injected {
    second: u64,
    fault: Fault,
    whom: String,
    acknowledged: u64,
    /// The longest time without a commit, until the next fault.
    pause: Duration,
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("soak: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let (mut hours, mut report) = (2.0, PathBuf::from("soak.md"));
    let mut chosen = Vec::new();
    while let Some(argument) = arguments.next() {
        let value = arguments.next().with_context(|| format!("{argument} needs a value"))?;
        match argument.as_str() {
            "--hours" => hours = value.parse().context("--hours takes a number")?,
            "--report" => report = PathBuf::from(value),
            "--faults" => chosen = value.split(',').map(fault_named).collect::<Result<_>>()?,
            _ => bail!(USAGE),
        }
    }
    let limit = Duration::from_secs_f64(hours * 3600.0);
    let network = Network::new()?;
    let replicas = ["--replicas", "2", "--group-size", GROUP_SIZE];
    let mut options =
        Options::with(&[&["--spares", "--replace-after", "20"], &replicas[..]].concat());
    options.environment.push(("SIXFOLD_SCRUB_INTERVAL".to_owned(), SCRUB_SECONDS.to_owned()));
    options.network = Some(network.clone());
    let log = LogPipe::new(&report.with_extension("log"))?;
    options.environment.push(log.variable());
    let cluster = Cluster::up(options)?;
    let mut client = cluster.connect()?;
    Ledger::create(&mut client)?;
    client.batch_execute(&format!(
        "create table bank(id int primary key, balance bigint not null);
         insert into bank select g, {BALANCE} from generate_series(1, {ACCOUNTS}) g"
    ))?;
    pgbench(&cluster, &["-i", "-q", "-s", "5"])?;
    let text = soak(Rig { cluster: &cluster, network: &network, log: &log }, limit, &chosen)?;
    print!("{text}");
    std::fs::write(&report, text).with_context(|| format!("cannot write {}", report.display()))
}

fn fault_named(name: &str) -> Result<Fault> {
    let found = FAULTS.into_iter().find(|fault| format!("{fault:?}") == name);
    found.with_context(|| format!("there is no fault {name}; choose among {FAULTS:?}"))
}

/// What the loads did.
#[derive(Debug, Default)]
struct Counts {
    stop: AtomicBool,
    /// Transfers between accounts.
    transfers: AtomicU64,
    /// Sums taken meanwhile.
    sums: AtomicU64,
    /// Runs of pgbench to their end, and those that a lost writer cut off.
    runs: AtomicU64,
    cut_off: AtomicU64,
    /// A sum that did not hold.
    wrong: AtomicU64,
}

impl Counts {
    fn going(&self) -> bool {
        !self.stop.load(Ordering::SeqCst)
    }
}

fn soak(rig: Rig<'_>, limit: Duration, chosen: &[Fault]) -> Result<String> {
    let cluster = rig.cluster;
    let port = cluster.writer_port();
    let ledger = Ledger::start(port, 0, 4);
    let counts = Counts::default();
    let injected = std::thread::scope(|scope| {
        scope.spawn(|| transfer(port, &counts));
        scope.spawn(|| sum_up(port, &counts));
        scope.spawn(|| run_pgbench(cluster, &counts));
        let injected = faults(rig, (limit, chosen), &ledger);
        counts.stop.store(true, Ordering::SeqCst);
        injected
    })?;
    let whole = Instant::now();
    wait_until_whole(cluster)?;
    let whole = whole.elapsed().as_secs();
    let promises = ledger.stop();
    let groups = cluster.status()?["groups"].as_array().map_or(0, Vec::len);
    if writer(cluster)? != "writer" {
        // The last fault may have restarted it.
        cluster.wait_until("the first writer follows", |status| is(status, "writer", "replica"))?;
        cluster.sixfold(&["failover", "--target", "writer"])?;
    }
    let mut client = cluster.connect_when_ready()?;
    let checked = promises.verify(&mut client)?;
    let wrong = counts.wrong.load(Ordering::SeqCst);
    ensure!(wrong == 0, "{wrong} sums of the bank were wrong");
    ensure!(sum(&mut client)? == ACCOUNTS * BALANCE, "the bank's sum is wrong in the end");
    amcheck(cluster)?;
    let compared = cluster.verify_volume()?;
    let of = |counter: &AtomicU64| counter.load(Ordering::SeqCst);
    let (hours, every) = (limit.as_secs_f64() / 3600.0, EVERY.as_secs());
    let mut out = format!(
        "# Soak: {hours:.2} hours, a fault every {every} s\n\n\
         - ledger: {checked} acknowledged transactions, none lost; {} statements ended in an error\n\
         - bank: {} transfers, {} sums meanwhile, each {}\n\
         - pgbench: {} runs of five seconds, {} more that ended in an error while a writer was away\n\
         - six healthy members in each of {groups} groups {whole} s after the last fault\n\
         - amcheck clean; volume compare: {}\n\n",
        promises.errors,
        of(&counts.transfers),
        of(&counts.sums),
        ACCOUNTS * BALANCE,
        of(&counts.runs),
        of(&counts.cut_off),
        compared["counts"],
    );
    let mut kinds: BTreeMap<Fault, (u32, Duration)> = BTreeMap::new();
    for one in &injected {
        let (count, longest) = kinds.entry(one.fault).or_default();
        (*count, *longest) = (*count + 1, one.pause.max(*longest));
    }
    writeln!(out, "| fault | count | longest pause of writes |\n|---|---|---|")?;
    for (fault, (count, longest)) in kinds {
        writeln!(out, "| {fault:?} | {count} | {:.1} s |", longest.as_secs_f64())?;
    }
    writeln!(
        out,
        "\n| second | fault | whom | acknowledged meanwhile | pause |\n|---|---|---|---|---|"
    )?;
    for one in &injected {
        writeln!(out, "{}", one.line())?;
    }
    Ok(out)
}

impl Injected {
    fn line(&self) -> String {
        let Injected { second, fault, whom, acknowledged, pause } = self;
        format!("| {second} | {fault:?} | {whom} | {acknowledged} | {:.1} s |", pause.as_secs_f64())
    }
}

/// Injects one fault after another: the chosen ones in turn, or else random ones.
fn faults(
    rig: Rig<'_>,
    (limit, chosen): (Duration, &[Fault]),
    ledger: &Ledger,
) -> Result<Vec<Injected>> {
    let (mut moments, mut chosen) = (Moments::default(), chosen.iter().copied().cycle());
    let (begun, mut injected) = (Instant::now(), Vec::new());
    while begun.elapsed() < limit {
        let at = Instant::now();
        let random = FAULTS[moments.below(FAULTS.len() as u64) as usize];
        let fault = chosen.next().unwrap_or(random);
        let own_disk = prepare(rig.cluster, fault)?;
        let disk = own_disk.as_ref().map(|(_, disk)| disk);
        ledger.wait_for_progress(1, WHOLE_WITHIN)?;
        let (second, before) = (begun.elapsed().as_secs(), ledger.acknowledged());
        let (pause, (whom, acknowledged)) = ledger.longest_pause(|| {
            let whom = inflict(rig, fault, disk, &mut moments)?;
            let acknowledged = ledger.acknowledged() - before;
            std::thread::sleep(EVERY.saturating_sub(at.elapsed()));
            Ok((whom, acknowledged))
        })?;
        let one = Injected { second, fault, whom, acknowledged, pause };
        eprintln!("{}", one.line());
        injected.push(one);
        if let Some((name, disk)) = own_disk {
            rig.cluster
                .wait_until("the old writer follows", |status| is(status, name, "replica"))?;
            remove_own_disk(rig.cluster, name, disk)?;
        }
    }
    for name in NODES {
        start_if_down(rig.cluster, name)?;
    }
    Ok(injected)
}

/// Waits until the cluster can bear a fault. For a hung disk, returns the writer and the disk that it has been given.
fn prepare(cluster: &Cluster, fault: Fault) -> Result<Option<(&'static str, SmallDisk)>> {
    // One lost before is back by now: what others hold of it, it forgets.
    for other in NODES {
        start_if_down(cluster, other)?;
    }
    // What takes a copy away comes when all are there: on a machine that rebuilds one more slowly than faults come,
    // more would go than six copies can bear.
    if matches!(
        fault,
        Fault::Wipe | Fault::Lose | Fault::Corrupt | Fault::LargePackets | Fault::OneWay
    ) {
        wait_until_whole(cluster)?;
    }
    if !matches!(fault, Fault::LargePackets | Fault::OneWay | Fault::HungDisk | Fault::FullLog) {
        return Ok(None);
    }
    let all_serve = |status: &Value| {
        INSTANCES.iter().all(|name| is(status, name, "writer") || is(status, name, "replica"))
    };
    let status = cluster.wait_until("all instances serve", all_serve)?;
    if fault != Fault::HungDisk {
        return Ok(None);
    }
    let replica = INSTANCES.into_iter().find(|name| is(&status, name, "replica"));
    let replica = replica.context("there is a replica")?;
    let disk = promote_on_own_disk(cluster, replica)?;
    cluster.wait_until("all instances serve", all_serve)?;
    Ok(disk.map(|disk| (replica, disk)))
}

/// Waits until another instance writes, and a little longer.
fn wait_until_replaced(cluster: &Cluster, old: &str) -> Result<()> {
    cluster.wait_until("another instance writes", |status| {
        INSTANCES.iter().any(|name| *name != old && is(status, name, "writer"))
    })?;
    std::thread::sleep(SICK_FOR);
    Ok(())
}

/// Makes the writer and the zone of `node` one host that has this loss.
fn lose(rig: Rig<'_>, node: &str, loss: Loss) -> Result<String> {
    let old = writer(rig.cluster)?;
    let zone = NODES.into_iter().filter(|other| other.get(..1) == node.get(..1));
    let host: Vec<&str> = zone.chain([old.as_str()]).collect();
    rig.network.begin_loss(&host, loss);
    let replaced = wait_until_replaced(rig.cluster, &old);
    rig.network.end_loss();
    replaced.map(|()| format!("{}: {loss:?}", host.join(" ")))
}

fn inflict(
    rig: Rig<'_>,
    fault: Fault,
    writers_disk: Option<&SmallDisk>,
    moments: &mut Moments,
) -> Result<String> {
    let Rig { cluster, network, log } = rig;
    let name = NODES[moments.below(NODES.len() as u64) as usize];
    let some_seconds = Duration::from_millis(1_000 + moments.below(9_000));
    match fault {
        Fault::Kill => {
            cluster.kill(name, "KILL")?;
            std::thread::sleep(some_seconds);
            cluster.start(name)?;
        }
        Fault::Stop => {
            cluster.kill(name, "STOP")?;
            std::thread::sleep(some_seconds);
            cluster.kill(name, "CONT")?;
        }
        Fault::Slow => {
            let until = Instant::now() + some_seconds;
            while Instant::now() < until {
                cluster.kill(name, "STOP")?;
                std::thread::sleep(Duration::from_millis(90));
                cluster.kill(name, "CONT")?;
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        Fault::Partition => {
            network.cut(name);
            std::thread::sleep(some_seconds);
            network.join(name);
        }
        Fault::Wipe => {
            cluster.kill(name, "KILL")?;
            cluster.wipe(name)?;
            cluster.start(name)?;
        }
        Fault::Lose => {
            cluster.kill(name, "KILL")?;
            cluster.wipe(name)?;
        }
        Fault::Corrupt => {
            let spoilt = NodeDisk::of(cluster, name).spoil_any(moments);
            return Ok(format!("{name}: {}", spoilt.as_deref().unwrap_or("nothing there yet")));
        }
        Fault::Writer => {
            let name = writer(cluster)?;
            cluster.kill(&name, "KILL")?;
            cluster.wipe(&name)?;
            cluster.start(&name)?;
            return Ok(name);
        }
        Fault::LargePackets => return lose(rig, name, Loss::LargeOutgoing),
        Fault::OneWay => {
            let losses = [Loss::Outgoing, Loss::Incoming, Loss::IncomingBehindProxy];
            let loss = losses[moments.below(3) as usize];
            return lose(rig, name, loss);
        }
        Fault::HungDisk => {
            let Some(disk) = writers_disk else { return Ok("skipped: cannot mount".to_owned()) };
            let (old, _frozen) = (writer(cluster)?, disk.freeze()?);
            return wait_until_replaced(cluster, &old).map(|()| old);
        }
        Fault::FullLog => {
            let (old, _full) = (writer(cluster)?, log.fill()?);
            cluster.kill(&old, "STOP")?;
            let replaced = wait_until_replaced(cluster, &old);
            cluster.kill(&old, "CONT")?;
            return replaced.map(|()| old);
        }
    }
    Ok(name.to_owned())
}

/// Who writes, once somebody does.
fn writer(cluster: &Cluster) -> Result<String> {
    let begun = Instant::now();
    loop {
        let status = cluster.status()?;
        let all = status["instances"].as_array().into_iter().flatten();
        let mut writers = all.filter(|one| one["role"] == "writer" && one["state"] == "ready");
        if let Some(name) = writers.next().and_then(|one| one["name"].as_str()) {
            return Ok(name.to_owned());
        }
        ensure!(begun.elapsed() < WHOLE_WITHIN, "nobody writes\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn start_if_down(cluster: &Cluster, name: &str) -> Result<()> {
    let status = cluster.status()?;
    let processes = status["processes"].as_array().context("processes are listed")?;
    let down =
        processes.iter().any(|process| process["name"] == name && process["state"] == "down");
    if down { cluster.start(name) } else { Ok(()) }
}

fn wait_until_whole(cluster: &Cluster) -> Result<()> {
    let begun = Instant::now();
    while let Some(lacking) = lacking(&cluster.status()?) {
        ensure!(begun.elapsed() < WHOLE_WITHIN, "not whole again: {lacking}\n{}", cluster.logs());
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(())
}

/// What a group lacks of six healthy members; none when no group lacks anything.
fn lacking(status: &Value) -> Option<String> {
    let groups = status["groups"].as_array()?;
    let group = groups.iter().find(|group| {
        let members = group["members"].as_array().cloned().unwrap_or_default();
        let healthy = members.iter().filter(|member| member["state"] == "healthy").count();
        healthy != 6 || group["joining"].as_array().is_some_and(|joining| !joining.is_empty())
    });
    group.map(ToString::to_string)
}

fn sum(client: &mut Client) -> Result<i64> {
    Ok(client.query_one("select sum(balance)::bigint from bank", &[])?.get(0))
}

/// Moves money between two accounts at a time; a transfer that fails is undone as a whole.
fn transfer(port: u16, counts: &Counts) {
    let mut number = 0_i64;
    while counts.going() {
        let Ok(mut client) = connect_to(port) else {
            std::thread::sleep(Duration::from_millis(100));
            continue;
        };
        while counts.going() {
            number += 1;
            let (from, to) = (number % ACCOUNTS + 1, number * 7 % ACCOUNTS + 1);
            let moved = client.batch_execute(&format!(
                "begin; update bank set balance = balance - 1 where id = {from};
                 update bank set balance = balance + 1 where id = {to}; commit"
            ));
            match moved {
                Ok(()) => drop(counts.transfers.fetch_add(1, Ordering::SeqCst)),
                Err(_) => break,
            }
        }
    }
}

fn sum_up(port: u16, counts: &Counts) {
    while counts.going() {
        let found = connect_to(port).and_then(|mut client| sum(&mut client));
        match found {
            Ok(sum) if sum == ACCOUNTS * BALANCE => {
                counts.sums.fetch_add(1, Ordering::SeqCst);
            }
            Ok(sum) => {
                eprintln!("the bank has {sum}, not {}", ACCOUNTS * BALANCE);
                counts.wrong.fetch_add(1, Ordering::SeqCst);
            }
            Err(_) => {}
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn run_pgbench(cluster: &Cluster, counts: &Counts) {
    let port = cluster.writer_port().to_string();
    while counts.going() {
        match pgbench(cluster, &["-p", &port, "-n", "-c", "4", "-T", "5"]) {
            Ok(_) => counts.runs.fetch_add(1, Ordering::SeqCst),
            Err(_) => counts.cut_off.fetch_add(1, Ordering::SeqCst),
        };
    }
}
