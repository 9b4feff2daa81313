//! Two separate clusters that are joined as the guide says, each with its own CA, volume name and wall clock.

use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use registry::RegionStatus;
use tests::cluster::{connect_to, free_port_pair, signal, sixfold_binary};
use tests::hard::value;
use tests::{Clocks, Cluster, Options};

use crate::backup::assert_refused;
use crate::forwarding::{eventually, from_elsewhere};

const HOUR: i64 = 3_600;

fn up(clocks: &Clocks, region: &str) -> Result<Cluster> {
    let environment = clocks.environment(region)?.into_iter();
    let environment = environment.map(|(name, to)| (name.to_owned(), to.display().to_string()));
    let options = Options::with(&["--write-forwarding"]);
    let cluster = Cluster::up(Options { environment: environment.collect(), ..options })?;
    append(
        &cluster.data_dir().join("instances/pg_hba.conf"),
        b"host all all 127.0.0.2/32 trust\n",
    )?;
    signal(cluster.pid("writer")?, libc::SIGHUP);
    Ok(cluster)
}

fn append(file: &Path, bytes: &[u8]) -> Result<()> {
    Ok(std::fs::File::options().append(true).open(file)?.write_all(bytes)?)
}

fn trust(cluster: &Cluster, other: &Cluster) -> Result<()> {
    let dir = cluster.data_dir().join("tls");
    append(&dir.join("ca/ca.crt"), &std::fs::read(other.data_dir().join("tls/ca/tls.crt"))?)?;
    let renewed =
        Command::new(sixfold_binary()).args(["cert", "renew", "--dir"]).arg(dir).output()?;
    ensure!(renewed.status.success(), "{renewed:?}");
    Ok(())
}

/// A region's own report, once it meets a condition.
fn own(
    cluster: &Cluster,
    what: &str,
    is_so: impl Fn(&RegionStatus) -> bool,
) -> Result<RegionStatus> {
    let control = registry::Client::new(&cluster.control_address()?);
    eventually(what, || {
        let view = control.globals()?.pop().context("no global database")?;
        let own = view.status(&view.region).cloned().context("no member")?;
        ensure!(is_so(&own), "{own:?}");
        Ok(own)
    })
}

/// Waits until the secondary has every commit from before this call, and says so on a clock that is `hours` ahead.
fn wait_until_current(secondary: &Cluster, hours: i64) -> Result<()> {
    let (begun, now) = (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH)?);
    let there = i64::try_from(now.as_secs())? + hours * HOUR;
    let is_current = |own: &RegionStatus| {
        own.rpo_ms.is_some_and(|ms| Duration::from_millis(ms) < begun.elapsed())
            && own.safe_before_us.is_some_and(|us| (us / 1_000_000 - there).abs() < HOUR / 4)
    };
    own(secondary, "the secondary is current", is_current).map(drop)
}

fn join(east: &Cluster, west: &Cluster) -> Result<()> {
    east.sixfold(&["global", "create", "--region=east"])?;
    let control = format!("--region-control={}", west.control_address()?);
    let add = ["global", "add-region", "west", &control];
    assert_refused(east.try_sixfold(&add)?, "must list the other's CA");
    trust(east, west).and_then(|()| trust(west, east))?;
    eventually("the regions trust each other", || {
        let said = String::from_utf8(east.try_sixfold(&add)?.stderr)?;
        ensure!(said.contains("already has a volume main"), "{said}");
        Ok(())
    })?;
    west.kill("writer", "TERM")?;
    east.sixfold(&[&add[..], &["--region-volume=copy"]].concat()).map(drop)
}

#[test]
fn the_rpo_is_true_under_clock_skew_and_a_region_without_instances_takes_over() -> Result<()> {
    let Some(clocks) = Clocks::new()? else { return Ok(()) };
    let (east, west) = (up(&clocks, "east")?, up(&clocks, "west")?);
    let mut writer = east.connect()?;
    writer.batch_execute("create table timed(n serial)")?;
    join(&east, &west)?;

    // An instance of the other volume may state a client's address to the writer.
    let port = free_port_pair()?;
    let serve = || west.sixfold(&["dev", "serve", "copy", "--port", &port.to_string()]);
    serve()?;
    eventually("a write is forwarded", || {
        let said = from_elsewhere(
            port,
            "begin; select 'from ' || host(inet_client_addr()) || ' ' || pg_is_in_recovery()",
        )?;
        ensure!(said.contains("from 127.0.0.2 false"), "{said}");
        Ok(())
    })?;
    west.sixfold(&["dev", "serve", "copy", "--stop"])?;

    // Idle, with either region ahead.
    for hours in [[-5, 5], [5, -5]] {
        clocks.set("east", hours[0] * HOUR).and_then(|()| clocks.set("west", hours[1] * HOUR))?;
        wait_until_current(&west, hours[0])?;
    }
    let mut acknowledged = Vec::new();
    let mut commit = || {
        writer.batch_execute("insert into timed default values")?;
        acknowledged.push(Instant::now());
        anyhow::Ok(())
    };
    commit()?;
    wait_until_current(&west, 5)?;

    // The log stops under load. The primary's clock is ahead, so by wall clocks nothing would be missing.
    let node = own(&east, "a node sends", |own| own.node.is_some())?.node.context("a node")?;
    east.kill(&node, "STOP")?;
    eventually("the RPO grows", || {
        commit()?;
        ensure!(own(&west, "it answers", |_| true)?.rpo_ms > Some(2_000));
        Ok(())
    })?;
    [&node, "writer", "control"].iter().try_for_each(|name| east.kill(name, "KILL"))?;
    let asked = Instant::now();
    let rpo = own(&west, "it answers", |_| true)?.rpo_ms.context("an RPO")?;
    let promised = acknowledged.partition_point(|at| *at + Duration::from_millis(rpo) < asked);

    let said = west.sixfold(&["global", "failover", "--to=west", "--allow-data-loss"])?;
    ensure!(said.contains("start an instance there"), "{said}");
    serve()?;
    let mut promoted = eventually("the instance writes", || {
        let mut client = connect_to(port)?;
        ensure!(value::<String>(&mut client, "show in_hot_standby")? == "off");
        Ok(client)
    })?;
    let kept = usize::try_from(value::<i64>(&mut promoted, "select count(*) from timed")?)?;
    ensure!(kept >= promised && promised > 0, "{kept} commits of {promised} that were promised");
    Ok(promoted.batch_execute("insert into timed default values")?)
}
