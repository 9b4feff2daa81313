//! A volume that the release wrote is backed up, and its copies have everything. A backup that the release began is
//! continued through a rolling upgrade.

use anyhow::{Result, ensure};
use tests::cluster::systemd::eventually;
use tests::cluster::{connect_to, free_port_pair};
use tests::hard::value;

use super::dev::Dev;
use super::fixture::{set_instances, unpack};
use super::hosts::{Hosts, ZONES};
use super::{Build, Cluster as _, Release, data, list, scratch};

#[test]
fn a_released_volume_is_backed_up_restored_and_cloned() -> Result<()> {
    let scratch = unpack("dev")?;
    let dir = scratch.path().join("dev");
    set_instances(&dir, &dir.join("instances"))?;
    let url = format!("file://{}", scratch.path().join("backup").display());
    let dev = Dev::up(&Build::current(), &dir, &["--backup", &url])?;
    dev.wait_for("backup status", "the backup has begun", |_| true)?;
    dev.sixfold("restore --name restored")?;
    dev.sixfold("volume clone main cloned")?;
    for copy in ["restored", "cloned"] {
        let port = free_port_pair()?;
        dev.sixfold(&format!("dev serve {copy} --port {port}"))?;
        data::check_database(&mut connect_to(port)?)?;
    }
    Ok(())
}

/// A restore's option for its target, and the number of steps up to there.
type Point = (String, i64);

/// Commits one more step, with enough log for a save. Returns the moment after it.
fn step(hosts: &Hosts) -> Result<Point> {
    let mut client = connect_to(hosts.port("db-c"))?;
    client.batch_execute("update filler set step = step + 1")?;
    let steps = value(&mut client, "select max(step) from filler")?;
    Ok((format!("--to-time {}", crate::backup::now(&mut client)?), steps))
}

fn snapshot(hosts: &Hosts, name: &str) -> Result<Point> {
    let (_, steps) = step(hosts)?;
    hosts.sixfold(&format!("snapshot create {name}"))?;
    Ok((format!("--snapshot {name}"), steps))
}

fn check_restore(hosts: &mut Hosts, (target, steps): &Point, method: &str) -> Result<()> {
    hosts.sixfold(&format!("restore --name past {method} {target}"))?;
    let mut past = hosts.serve(&hosts.cli.clone(), "past")?;
    let rows: i64 = value(&mut past, &format!("select count(*) from filler where step = {steps}"))?;
    ensure!(rows == 10_000, "{method} {target}: {rows} rows are at step {steps}");
    crate::backup::amcheck(&mut past)?;
    hosts.stop("past")?;
    hosts.wipe("past")?;
    hosts.sixfold("volume delete past --force").map(drop)
}

fn restart(hosts: &mut Hosts, name: &str) -> Result<()> {
    hosts.stop(name)?;
    hosts.start(&Build::current(), name)?;
    eventually(|| hosts.sixfold("node wait")).map(drop)
}

#[test]
#[ignore = "needs the release's binaries: make test-upgrade"]
fn with_release_its_backup_is_continued_without_a_gap_and_every_moment_restores() -> Result<()> {
    Release::for_each_built(continue_backup_of)
}

fn continue_backup_of(version: Release) -> Result<()> {
    let (release, dir) = (version.build()?, scratch()?);
    let (mut hosts, bucket) = (Hosts::new(&release, dir.path())?, dir.path().join("backup"));
    (hosts.backup, hosts.log_retain) = (Some(format!("file://{}", bucket.display())), "128MB");
    hosts.start_database(&release)?;
    let status = "backup status --volume main";
    let begun = hosts.wait_for(status, "the backup has begun", |status| {
        status["volumes"][0]["latest_time"].is_string()
    })?;
    connect_to(hosts.port("db-c"))?.batch_execute(
        "create table filler as select n, 0::bigint step, repeat('x', 100) from generate_series(1, 10000) n;
         create index on filler(n)",
    )?;
    let mut points = vec![step(&hosts)?, snapshot(&hosts, "before")?];

    restart(&mut hosts, "control-a")?;
    for az in ZONES {
        for number in [1, 2] {
            restart(&mut hosts, &format!("{az}{number}"))?;
        }
        points.push(step(&hosts)?);
        // While nodes of both builds run, the commands of either one restore lazily.
        if az != "c" {
            check_restore(&mut hosts, &points[points.len() - 1], "--lazy")?;
        }
        hosts.cli = Build::current();
    }
    points.push(snapshot(&hosts, "during")?);
    restart(&mut hosts, "db-c")?;
    hosts.wait_for_instance("db-c", "writer")?;
    // A new leader has not heard an older node, so it does not wait two minutes for one.
    restart(&mut hosts, "control-a")?;
    points.push(step(&hosts)?);
    let id = begun["volumes"][0]["id"].as_str().unwrap_or_default();
    let pages = bucket.join(format!("volumes/{id}/pages"));
    hosts.wait_for(status, "the backup has format 3", |_| pages.is_dir())?;
    points.extend([step(&hosts)?, snapshot(&hosts, "after")?, step(&hosts)?]);

    for (point, method) in points.iter().zip(["--lazy", "--eager"].into_iter().cycle()) {
        check_restore(&mut hosts, point, method)?;
    }
    let ended = hosts.json(status)?;
    let intervals = list(&ended["volumes"][0]["intervals"]);
    ensure!(intervals.len() == 1, "a gap: {ended:#}");
    hosts.sixfold("backup verify --storage-only")?;

    hosts.cli = release;
    let restored = check_restore(&mut hosts, &points[points.len() - 1], "--eager");
    if version >= Release::V0_4 {
        return restored;
    }
    // An earlier release says that it does not know the format.
    let said = restored.err().map(|error| format!("{error:#}")).unwrap_or_default();
    ensure!(said.lines().next().is_some_and(|line| line.contains("format 3")), "{said}");
    Ok(())
}
