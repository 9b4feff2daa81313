//! Sixfold beside stock servers: sysbench, replica lag, reopening, failover, import and the daemon's memory. Every system has
//! two replicas throughout, and the systems take turns.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::clients::{Ports, Running, Session, catch_up, login, output, until};
use super::stock;
use super::systems::Ours;
use super::{Arguments, ROUNDS, median, throughput};
use crate::cpu;

/// Time from a commit until the replica shows it.
fn lag(writer: &mut Session, replica: &mut Session) -> Result<Duration> {
    let sql = "UPDATE sbtest.mark SET n = n + 1; SELECT n FROM sbtest.mark";
    let (written, begun) = (writer.query(sql)?, Instant::now());
    until(|| {
        (replica.query("SELECT n FROM sbtest.mark")? == written).then_some(()).context("behind")
    })?;
    Ok(begun.elapsed())
}

/// The 99th percentile of the lag at 200 transactions a second, in milliseconds.
fn lag_p99(arguments: &Arguments, ports: Ports) -> Result<f64> {
    let mut load = arguments.sysbench().timed(ports, "oltp_write_only");
    let mut load = load.args(["--threads=4", "--rate=200", "run"]).stdout(Stdio::null()).spawn()?;
    let (mut writer, mut replica, mut samples) = (login(ports.0)?, login(ports.1)?, Vec::new());
    while load.try_wait()?.is_none() {
        samples.push(lag(&mut writer, &mut replica)?);
        std::thread::sleep(Duration::from_millis(20));
    }
    samples.sort();
    Ok(samples.get(samples.len() * 99 / 100).context("no samples")?.as_secs_f64() * 1000.0)
}

/// Seconds from the cutover command to the first commit through the writer endpoint.
fn cutover(ours: &Ours, source: Ports) -> Result<f64> {
    let import = ["import", "--replace", "--from", &format!("mysql://root@127.0.0.1:{}", source.0)];
    let mut command = Command::new(&ours.binary);
    command.args(import).arg("--dir").arg(&ours.dir).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut follower = Running(command.spawn()?);
    let mut said = BufReader::new(follower.0.stderr.take().context("piped")?).lines();
    said.find(|line| line.as_ref().is_ok_and(|line| line.contains("caught up")))
        .context("the import failed")??;
    let begun = Instant::now();
    ours.run(&[&import[..], &["--cutover"]].concat())?;
    login(ours.ports.0)?.query("UPDATE sbtest.mark SET n = n + 1")?;
    Ok(begun.elapsed().as_secs_f64())
}

/// The medians of failover and of opening, each directly after a write load. The load goes on until `total`
/// transactions, and leaves the tables as large as they were.
fn reopen(arguments: &Arguments, ours: &Ours, (done, total): (u32, u32)) -> Result<(f64, f64)> {
    eprintln!("failover after {total} transactions ...");
    // The same load precedes each kill, so that only the amount of older log differs.
    let last = arguments.transactions / ROUNDS as u32;
    let mut times = Vec::new();
    for round in 0..ROUNDS {
        let events = if round == 0 { total - done - last * (ROUNDS as u32 - 1) } else { last };
        let mut load = arguments.sysbench().command(ours.ports, "oltp_write_only");
        output(load.args(["--threads=8", "--time=0", &format!("--events={events}"), "run"]))?;
        catch_up(ours.ports)?;
        times.push(ours.failover()?);
    }
    let (failovers, openings): (Vec<_>, Vec<_>) = times.into_iter().unzip();
    Ok((median(failovers), median(openings)))
}

/// Returns the lines of a table.
pub fn run(arguments: &Arguments, dir: &Path) -> Result<Vec<String>> {
    let (durable, _durable_servers) = stock::start(dir, arguments, 1)?;
    let (unsynced, _unsynced_servers) = stock::start(dir, arguments, 10_000)?;
    let ours = Ours::up(dir.join("cluster"), arguments, 2, &[])?;
    let ports = [ours.ports, durable.ports, unsynced.ports];
    ports.into_iter().try_for_each(|ports| arguments.sysbench().prepare(ports))?;
    let (few, many) = (arguments.transactions, 11 * arguments.transactions);
    let after_few = reopen(arguments, &ours, (0, few))?;
    let after_many = reopen(arguments, &ours, (few, many))?;

    let name = arguments.server_name();
    let mut lines = vec![
        format!("| | Sixfold | {name}, replicas sync their relay logs | {name}, they do not |"),
        "|---|---|---|---|".to_owned(),
    ];
    let systems = [ours.system()?, durable, unsynced];
    lines.extend(throughput::rows(arguments.sysbench(), &systems, &arguments.threads)?);
    eprintln!("replica lag ...");
    let mut lags = ports.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        for (ports, lags) in ports.into_iter().zip(&mut lags) {
            lags.push(lag_p99(arguments, ports)?);
            catch_up(ports)?;
        }
    }
    let lags = lags.map(|lags| format!("{:.0}", median(lags))).join(" | ");
    lines.push(format!("| Replica lag at 200 transactions/s, p99, ms | {lags} |"));
    let megabytes = cpu::peak_megabytes(&systems[0].pids[0])?;
    lines.push(format!("| Peak memory of the writer's daemon, MB | {megabytes:.0} | | |"));
    let [.., unsynced] = ports;
    for (total, (failover, opening)) in [(few, after_few), (many, after_many)] {
        let after = format!("after {total} transactions, s");
        lines.push(format!(
            "| From killing the writer to the next commit, {after} | {failover:.2} | | |"
        ));
        lines.push(format!(
            "| Of that, opening the volume and starting {name}, s | {opening:.2} | | |"
        ));
    }
    eprintln!("import ...");
    let pause = median((0..ROUNDS).map(|_| cutover(&ours, unsynced)).collect::<Result<Vec<_>>>()?);
    lines.push(format!("| From the cutover of an import to the next commit, s | {pause:.1} | | |"));
    Ok(lines)
}
