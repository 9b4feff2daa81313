//! A global database of PostgreSQL 15 in two local regions.

use std::path::Path;

use anyhow::{Result, ensure};
use tests::cluster::connect_to;
use tests::hard::value;

use super::super::dev::{Dev, REGION_PORTS};
use super::super::outputs::{Lines, Tour};
use super::super::{Cluster as _, NODES, Release, data};
use super::{DEV_LEFT_OUT, Fixture, Opening, relocate_dev};
use crate::mysql::harness::eventually;

pub(super) const FIXTURE: Fixture = Fixture {
    name: "global",
    since: Release::V0_2,
    can_run: |_| true,
    write,
    left_out: DEV_LEFT_OUT,
    relocate,
    open,
};

fn relocate(dir: &Path) -> Result<()> {
    relocate_dev(dir)?;
    relocate_dev(&dir.join("regions/west"))
}

/// Waits until a replica in the second region has exactly the rows 1 to `count`.
fn wait_for_west(dev: &Dev, count: i32) -> Result<()> {
    let sql = format!(
        "select pg_is_in_recovery()
            and array(select n from t order by n) = array(select generate_series(1, {count}))"
    );
    eventually(|| {
        let has_rows = value::<bool>(&mut connect_to(dev.port() + REGION_PORTS + 1)?, &sql)?;
        ensure!(has_rows, "the secondary does not have {count} rows\n{}", dev.logs());
        Ok(())
    })
}

fn write(release: Release, dir: &Path) -> Result<()> {
    let arguments = ["--regions=east,west", "--pg-version=15", "--backup=off", "--api=off"];
    let dev = Dev::up(&release.build()?, dir, &arguments)?;
    let mut client = dev.connect()?;
    client.batch_execute("create table t(n int primary key)")?;
    client.batch_execute("insert into t select generate_series(1, 1000)")?;
    wait_for_west(&dev, 1000)?;
    // The secondary is behind when everything is killed.
    dev.sixfold("dev kill west")?;
    client.batch_execute("insert into t select generate_series(1001, 2000)")?;
    dev.sixfold("node wait")?;
    dev.crash()
}

fn open(&Opening { build, release, expected }: &Opening<'_>, dir: &Path) -> Result<Lines> {
    let dev = Dev::up(build, dir, &[])?;
    wait_for_west(&dev, 2000)?;
    data::check_nodes(&dev)?;
    let Some(expected) = expected else { return Ok(Lines::new()) };
    let mut tour = Tour::new(&dev)?;
    let volume = dev.json("status")?["volume"]["id"].as_str().unwrap_or_default().to_owned();
    tour.settle(expected, |tour| {
        tour.run("global status")?;
        tour.get("/global", "")?;
        tour.get("/global/{id}", "main")?;
        tour.get("/volumes/{id}/global", &volume)?;
        if release >= Release::V0_3 {
            tour.get("/forwarders/{id}", "main")?;
        }
        tour.metrics("control")?;
        // Any node may be the one that sends the log.
        NODES.into_iter().try_for_each(|node| tour.metrics_as("a node", node))
    })?;
    dev.sixfold("global switchover --to west")?;
    let mut client = eventually(|| {
        let mut client = connect_to(dev.port() + REGION_PORTS)?;
        client.batch_execute("insert into t values (2001) on conflict do nothing")?;
        Ok(client)
    })?;
    ensure!(value::<i64>(&mut client, "select count(*) from t")? == 2001);
    data::amcheck(&mut client)?;
    Ok(tour.seen)
}
