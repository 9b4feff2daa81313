//! A local cluster of PostgreSQL 18 with a backup, a snapshot, and a clone that has changes of its own.
//!
//! From 0.3.0 on it also has a WAL record that is stored in pieces, a replication slot, and resources of the RDS API.
//! From 0.5.0 on, its backup has the cluster's settings and the audit trail.

use std::path::Path;

use anyhow::{Result, ensure};
use postgres::Client;
use tests::cluster::systemd::eventually;
use tests::cluster::{connect_to, free_port_pair};
use tests::hard::{same, value};

use super::super::dev::Dev;
use super::super::outputs::{self, Lines, Tour};
use super::super::{Build, Cluster as _, Release, data, list};
use super::{DEV_LEFT_OUT, Fixture, Opening, interfaces, rds, relocate_dev};

pub(super) const FIXTURE: Fixture = Fixture {
    name: "postgresql-18",
    since: Release::V0_2,
    can_run: |_| tests::installed::postgresql(18),
    write,
    left_out: DEV_LEFT_OUT,
    relocate: relocate_dev,
    open,
};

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

/// Writes what 0.3.0 was the first to store.
fn write_0_3(dev: &Dev, dir: &Path, client: &mut Client) -> Result<()> {
    dev.sixfold("backup retention 30d")?;
    rds::create_resources(dev)?;
    client.batch_execute("select pg_create_physical_replication_slot('kept', true); checkpoint")?;
    dev.wait_for("status", "the volume has the slot", |_| {
        dev.metric("writer", "sixfold_replication_slots").is_ok_and(|slots| slots > 0.0)
    })?;
    client
        .batch_execute("select pg_logical_emit_message(false, 'large', repeat('x', 30 << 20))")?;
    // A physical slot is protected once its saved position is in a later WAL segment.
    eventually(|| {
        client.batch_execute(
            "checkpoint; select pg_replication_slot_advance('kept', pg_current_wal_flush_lsn()); checkpoint",
        )?;
        ensure!(dev.metric("writer", "sixfold_replication_slots_unprotected")? < 1.0);
        Ok(())
    })?;
    dev.snapshot("tuesday-night")?;
    let id = dev.json("status")?["volume"]["id"].as_str().unwrap_or_default().to_owned();
    let has = |folder: &str| dir.join(format!("backup/volumes/{id}/{folder}")).is_dir();
    dev.wait_for("status", "the backup has changed pages", |_| has("deltas") || has("pages"))
        .map(drop)
}

fn check_0_3(dev: &Dev) -> Result<()> {
    let slots = "select string_agg(slot_name || ' ' || wal_status, ', ') from pg_replication_slots";
    same("slots", &[value::<String>(&mut dev.connect()?, slots)?], &["kept reserved".to_owned()])?;
    let retention = dev.json("backup retention")?;
    ensure!(retention["retention"]["seconds"] == 30 * 24 * 60 * 60, "{retention}");
    rds::check_resources(dev)
}

fn backup_url(dir: &Path) -> String {
    format!("file://{}", dir.join("backup").display())
}

/// Whether the backup has the settings and the audit trail, which the control plane uploads by itself.
fn check_0_5(dev: &Dev, dir: &Path) -> Result<()> {
    let from = backup_url(dir);
    let trail = dev.json(&format!("audit retention --from {from}"))?;
    ensure!(!list(&trail["entries"]).is_empty(), "the change of retention is not in {trail}");
    let plan = dev.json(&format!("restore-all --dry-run --only main --from {from}"))?;
    ensure!(list(&plan["clusters"]).len() == 1, "{plan}");
    Ok(())
}

fn write(release: Release, dir: &Path) -> Result<()> {
    let mut arguments = vec!["--pg-version", "18", "--group-size", "8MB", "--set", data::SETTING];
    if release >= Release::V0_3 {
        // For its metrics.
        arguments.push("--write-forwarding=on");
    }
    let dev = Dev::up(&release.build()?, dir, &arguments)?;
    let (mut interrupted, mut client) = (dev.connect()?, dev.connect()?);
    data::write(&dev, &mut interrupted)?;
    client.batch_execute("create table steps(id serial, name text)")?;
    mark(&mut client, "before the snapshot")?;
    dev.snapshot("monday")?;
    mark(&mut client, "before the clone")?;
    if release >= Release::V0_3 {
        write_0_3(&dev, dir, &mut client)?;
    }
    if release >= Release::V0_5 {
        eventually(|| check_0_5(&dev, dir))?;
    }
    dev.sixfold("volume clone main cloned")?;
    let port = free_port_pair()?;
    dev.sixfold(&format!("dev serve cloned --port {port}"))?;
    mark(&mut connect_to(port)?, "in the clone")?;
    mark(&mut client, "in the source")?;
    dev.sixfold("node wait")?;
    dev.crash()
}

fn open(&Opening { build, release, expected }: &Opening<'_>, dir: &Path) -> Result<Lines> {
    let dev = Dev::up(build, dir, &[])?;
    check(&mut dev.connect()?, "before the snapshot, before the clone, in the source")?;
    if release >= Release::V0_3 {
        check_0_3(&dev)?;
    }
    // 0.2.0 lacks these, so a later writer installs them.
    if *build == Build::current() {
        let added = "select nodes::text from aurora_show_volume_status() where pg_has_role('rds_superuser', 'pg_monitor', 'usage')";
        crate::functions::wait_for_rows(&mut dev.connect()?, added, &["6"])?;
    }
    data::check_cluster(&dev)?;
    let mut tour = Tour::new(&dev)?;
    if release >= Release::V0_5 {
        check_0_5(&dev, dir)?;
        for command in ["audit --from", "restore-all --dry-run --only main --from"] {
            tour.run_as(command, &format!("{command} {}", backup_url(dir)))?;
        }
    }
    tour.run("restore --name restored --snapshot monday")?;
    let mut copies = vec![
        ("restored", "before the snapshot"),
        ("cloned", "before the snapshot, before the clone, in the clone"),
    ];
    if release >= Release::V0_3 {
        dev.sixfold("restore --name later --snapshot tuesday-night --lazy")?;
        copies.push(("later", "before the snapshot, before the clone"));
    }
    for (volume, steps) in copies {
        let port = free_port_pair()?;
        tour.run_as("dev serve", &format!("dev serve {volume} --port {port}"))?;
        check(&mut connect_to(port)?, steps)?;
        tour.run(&format!("dev serve {volume} --stop"))?;
    }
    let Some(expected) = expected else { return Ok(tour.seen) };
    interfaces::manage(&mut tour, release, expected)?;
    Ok(tour.seen.into_iter().chain(outputs::tour(&dev, expected)?).collect())
}
