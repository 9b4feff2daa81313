//! A local cluster of MariaDB, with an encrypted store and backup. It runs 10.11 in 0.2.0, and 11.8 from then on.
//!
//! Six copies under six keys do not compress. To keep the archive small, encryption is turned on after the server has
//! created its own tables, and only one node has page files.

use std::path::Path;

use anyhow::{Result, ensure};
use tests::cluster::free_port_pair;

use super::super::dev::{Dev, edit_saved};
use super::super::outputs::{Lines, Tour};
use super::super::{Build, Cluster as _, Release, data};
use super::mysql::compare_rows;
use super::{DEV_LEFT_OUT, Fixture, Opening, relocate_dev};
use crate::mysql::harness::{connect, value};
use crate::mysql::tools::server;

pub(super) const FIXTURE: Fixture = Fixture {
    name: "mariadb-encrypted",
    since: Release::V0_2,
    can_run,
    write,
    left_out: DEV_LEFT_OUT,
    relocate: relocate_dev,
    open,
};

const KEY_FILE: &str = "master.key";
/// The rows of `shop.orders` after all statements, computed without it.
const EXPECTED: &str = "SELECT seq, IF(seq % 10 = 0, 'shipped', CONCAT('order ', seq)) \
                        FROM shop.seq_1_to_2000 WHERE seq % 100 <> 1";
/// Aurora's variables, table and procedures.
const SQL_INTERFACE: &str = "
    SELECT GROUP_CONCAT(line SEPARATOR ';') FROM (
        SELECT CONCAT('sql variable | ', LOWER(variable_name)) line
        FROM information_schema.global_variables WHERE variable_name LIKE 'aurora%'
        UNION ALL SELECT CONCAT('sql column | replica_host_status.', LOWER(column_name))
        FROM information_schema.columns WHERE table_name = 'REPLICA_HOST_STATUS'
        UNION ALL SELECT CONCAT('sql procedure | ', routine_name)
        FROM information_schema.routines WHERE routine_schema = 'mysql' AND routine_name LIKE 'rds%') found";

fn can_run(release: Release) -> bool {
    tests::installed::mariadb() && (release == Release::V0_2 || server("11.8").is_some())
}

fn up(build: &Build, dir: &Path) -> Result<Dev> {
    Dev::up(build, dir, &["--master-key-file", &dir.join(KEY_FILE).to_string_lossy()])
}

/// Runs node a1 by hand with a small flush size, until it has written page files.
fn flush_one_node(release: &Build, dev: &Dev, dir: &Path) -> Result<()> {
    dev.sixfold("node wait")?;
    dev.sixfold("dev kill a1")?;
    let mut node = release.command();
    node.args(["node", "--name=a1", "--az=a", "--flush-size=64KB"]);
    node.args(["--listen", &dev.address("addresses", "a1")?, "--http", &dev.http_address("a1")?]);
    node.args(["--control", &dev.address("addresses", "control")?]).current_dir(dir);
    node.args(["--dir=nodes/a1", "--tls=tls/node-a1", "--master-key-file", KEY_FILE]);
    let mut node = node.spawn()?;
    let flushed = dev.wait_for("status", "a1 has page files", |_| has_page_files(dev));
    node.kill()?;
    node.wait()?;
    flushed?;
    dev.sixfold("dev start a1").map(drop)
}

fn has_page_files(dev: &Dev) -> bool {
    dev.metric("a1", "sixfold_node_page_files").is_ok_and(|count| count > 0.0)
}

fn write(release: Release, dir: &Path) -> Result<()> {
    let mut arguments = vec!["--engine=mysql", "--backup=off"];
    arguments.extend(["--set=innodb_buffer_pool_size=8M", "--set=innodb_log_file_size=8M"]);
    if release >= Release::V0_3 {
        arguments.push("--engine-version=11.8");
    }
    let release = &release.build()?;
    drop(Dev::up(release, dir, &arguments)?);
    ensure!(release.command().args(["key", "init"]).arg(dir.join(KEY_FILE)).status()?.success());
    edit_saved(dir, "backup", "backup")?;
    let dev = up(release, dir)?;
    let mut session = connect(dev.port())?;
    session.query(
        "CREATE DATABASE shop; USE shop;
         CREATE TABLE orders (id INT PRIMARY KEY, note VARCHAR(40), KEY (note));
         INSERT INTO orders SELECT seq, CONCAT('order ', seq) FROM seq_1_to_2000;
         DELETE FROM orders WHERE id % 100 = 1",
    )?;
    flush_one_node(release, &dev, dir)?;
    session.query("UPDATE orders SET note = 'shipped' WHERE id % 10 = 0")?;
    dev.snapshot("monday")?;
    session.query("BEGIN; DELETE FROM orders WHERE id < 50")?;
    dev.sixfold("node wait")?;
    dev.crash()
}

fn check(port: u16) -> Result<()> {
    let mut session = connect(port)?;
    for index in ["PRIMARY", "note"] {
        let rows = format!("SELECT id, note FROM shop.orders FORCE INDEX ({index})");
        compare_rows(&mut session, &rows, EXPECTED)?;
    }
    Ok(session.query("INSERT INTO shop.orders VALUES (0, 'new')").map(drop)?)
}

fn open(&Opening { build, release, expected }: &Opening<'_>, dir: &Path) -> Result<Lines> {
    let dev = up(build, dir)?;
    check(dev.port())?;
    data::check_nodes(&dev)?;
    ensure!(has_page_files(&dev), "no encrypted page file was verified");
    let port = free_port_pair()?;
    dev.sixfold("restore --name restored --snapshot monday")?;
    dev.sixfold(&format!("dev serve restored --port {port}"))?;
    check(port)?;
    let Some(expected) = expected else { return Ok(Lines::new()) };
    let mut tour = Tour::new(&dev)?;
    if release >= Release::V0_3 {
        let lines = value(&mut connect(dev.port())?, SQL_INTERFACE)?;
        tour.seen.extend(lines.split(';').map(str::to_owned));
    }
    tour.settle(expected, |tour| {
        ["status", "key status"].into_iter().try_for_each(|command| tour.run(command))?;
        ["a1", "writer", "router"].into_iter().try_for_each(|process| tour.metrics(process))
    })?;
    tour.run("key rotate")?;
    Ok(tour.seen)
}
