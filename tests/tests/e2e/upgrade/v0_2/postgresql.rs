//! A local cluster of PostgreSQL 18 with a backup, a snapshot, and a clone that has changes of its own.

use std::path::Path;

use anyhow::Result;
use postgres::Client;
use tests::cluster::{connect_to, free_port_pair};
use tests::hard::{same, value};

use super::super::dev::Dev;
use super::super::outputs::{self, Lines, Tour};
use super::super::{Build, Cluster as _, data};
use super::{DEV_LEFT_OUT, Fixture, interfaces, relocate_dev};

pub(super) const FIXTURE: Fixture =
    Fixture { name: "postgresql-18", write, left_out: DEV_LEFT_OUT, relocate: relocate_dev, open };

fn mark(client: &mut Client, step: &str) -> Result<()> {
    Ok(client.batch_execute(&format!("insert into steps(name) values ('{step}')"))?)
}

fn check(client: &mut Client, steps: &str) -> Result<()> {
    let found: String = value(client, "select string_agg(name, ', ' order by id) from steps")?;
    same("steps", &[found], &[steps.to_owned()])?;
    let version = "select current_setting('server_version_num')::int / 10000";
    same("version", &[value::<i32>(client, version)?], &[18])?;
    data::check_rows(client)
}

fn write(release: &Build, dir: &Path) -> Result<()> {
    let arguments = ["--pg-version", "18", "--group-size", "8MB", "--set", data::SETTING];
    let dev = Dev::up(release, dir, &arguments)?;
    let (mut interrupted, mut client) = (dev.connect()?, dev.connect()?);
    data::write(&dev, &mut interrupted)?;
    client.batch_execute("create table steps(id serial, name text)")?;
    mark(&mut client, "before the snapshot")?;
    dev.snapshot("monday")?;
    mark(&mut client, "before the clone")?;
    dev.sixfold("volume clone main cloned")?;
    let port = free_port_pair()?;
    dev.sixfold(&format!("dev serve cloned --port {port}"))?;
    mark(&mut connect_to(port)?, "in the clone")?;
    mark(&mut client, "in the source")?;
    dev.sixfold("node wait")?;
    dev.crash()
}

fn open(build: &Build, dir: &Path, expected: &Lines) -> Result<Lines> {
    let dev = Dev::up(build, dir, &[])?;
    check(&mut dev.connect()?, "before the snapshot, before the clone, in the source")?;
    // Nothing is expected while the release itself is recorded.
    if !expected.is_empty() {
        let added = "select nodes::text from aurora_show_volume_status() where pg_has_role('rds_superuser', 'pg_monitor', 'usage')";
        crate::functions::wait_for_rows(&mut dev.connect()?, added, &["6"])?;
    }
    data::check_cluster(&dev)?;
    let mut tour = Tour::new(&dev)?;
    tour.run("restore --name restored --snapshot monday")?;
    for (volume, steps) in [
        ("restored", "before the snapshot"),
        ("cloned", "before the snapshot, before the clone, in the clone"),
    ] {
        let port = free_port_pair()?;
        tour.run_as("dev serve", &format!("dev serve {volume} --port {port}"))?;
        check(&mut connect_to(port)?, steps)?;
        tour.run(&format!("dev serve {volume} --stop"))?;
    }
    interfaces::manage(&mut tour, expected)?;
    Ok(tour.seen.into_iter().chain(outputs::tour(&dev, expected)?).collect())
}
