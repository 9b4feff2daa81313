//! What a cluster offers around a MySQL server: backups, clones, exports, regions, managed logins, and stock tools.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use tests::cluster::regions::Regions;
use tests::cluster::{free_port_pair, open_to_everyone};

use super::{on_both_series, up};
use crate::mysql::full::serve;
use crate::mysql::harness::{
    Ledger, check, connect, crash, eventually, login, options, ready, refusal, value,
};
use crate::mysql::tools::{client, mysql_program, output};

/// A stock server, which is killed when this is dropped.
struct Stock(Child, u16);

impl Stock {
    fn start(series: &str, data: &Path) -> Result<Stock> {
        let (mut command, port) =
            (Command::new(mysql_program(series, "mysqld")?), free_port_pair()?);
        command.args([
            "--no-defaults",
            "--user=root",
            "--bind-address=127.0.0.1",
            "--socket=s",
            "--mysqlx=0",
            "--gtid-mode=ON",
            "--enforce-gtid-consistency=ON",
        ]);
        command.args(["--secure-file-priv=NULL", &format!("--port={port}"), "--datadir"]).arg(data);
        Ok(Stock(command.stderr(Stdio::null()).spawn()?, port))
    }
}

impl Drop for Stock {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

fn check_copies(series: &str) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    open_to_everyone(scratch.path())?;
    let url = format!("file://{}/backup", scratch.path().display());
    let Some(cluster) = up(series, &["--backup", &url, "--secure"], &[])? else { return Ok(()) };
    let mut ledger = Ledger::start(cluster.writer_port(), 2)?;
    ledger.progress(50)?;
    let copied = ledger.acknowledged();
    cluster.sixfold(&["volume", "clone", "main", "copy"])?;
    let exported = scratch.path().join("export");
    cluster.sixfold(&["export", "--to", &exported.to_string_lossy()])?;
    ledger.finish()?;

    let mut root = connect(cluster.writer_port())?;
    let identity = value(&mut root, "SELECT @@server_uuid")?;
    let stock = Stock::start(series, &exported)?;
    for port in [serve(&cluster, "copy")?, stock.1] {
        check(&mut connect(port)?, &copied, 0)?;
        ensure!(
            value(&mut connect(port)?, "SELECT @@server_uuid")? != identity,
            "a copy has its source's identity"
        );
    }
    drop(stock);

    let time = value(&mut root, "SELECT DATE_FORMAT(UTC_TIMESTAMP(6), '%Y-%m-%dT%H:%i:%s.%fZ')")?;
    root.query("TRUNCATE bank.accounts; DROP DATABASE bank")?;
    for (name, method) in [("eager", "--eager"), ("lazy", "--lazy")] {
        cluster.sixfold(&["restore", "--to-time", &time, "--name", name, method])?;
        check(&mut connect(serve(&cluster, name)?)?, &ledger.acknowledged(), 0)?;
    }
    let drill = cluster.sixfold(&["backup", "verify"])?;
    ensure!(drill.contains("CHECK TABLE passed"), "{drill}");
    cluster.sixfold(&["volume", "rewind", "main", "--to-time", &time])?;
    eventually(|| check(&mut login(cluster.writer_port(), "root", "")?, &ledger.acknowledged(), 0))
}

/// With `partial_revokes`, an underscore in a grant is no wildcard. A copy has none of its source's parameters.
fn check_grants_of_a_copy(series: &str) -> Result<()> {
    let Some(cluster) = up(series, &[], &[])? else { return Ok(()) };
    let reboot_with = |change: &str| {
        cluster.run(&format!("cluster modify main {change}"))?;
        crash(&cluster, "writer")
    };
    let said = refusal(&mut connect(cluster.writer_port())?, "SET GLOBAL partial_revokes = ON")?;
    ensure!(said.contains("read only"), "{said}");
    reboot_with("--set partial_revokes=ON")?;
    connect(cluster.writer_port())?.query(
        "CREATE DATABASE a_b; CREATE DATABASE axb; CREATE USER app; GRANT SELECT ON a_b.* TO app",
    )?;
    cluster.sixfold(&["volume", "clone", "main", "copy"])?;
    let port = serve(&cluster, "copy")?;
    let said = refusal(&mut eventually(|| login(port, "app", ""))?, "USE axb")?;
    ensure!(said.contains("Access denied"), "{said}");

    for (change, expected) in [("--unset partial_revokes", "1"), ("--set partial_revokes=OFF", "0")]
    {
        reboot_with(change)?;
        let found = value(&mut connect(cluster.writer_port())?, "SELECT @@partial_revokes")?;
        ensure!(found == expected, "it is {found} after {change}");
    }
    Ok(())
}

fn check_regions(series: &str) -> Result<()> {
    if !tests::installed::mysql(series) {
        return Ok(());
    }
    let regions = Regions::up(&["east", "west"], options(&["--engine-version", series], &[]))?;
    let mut ledger = Ledger::start(regions.port(0), 2)?;
    ledger.progress(20)?;
    ledger.wait_until_visible(regions.port(1) + 1)?;
    regions.global(&["switchover", "--to", "west"])?;
    ledger.progress(20)?;
    ledger.wait_until_visible(regions.port(0) + 1)?;
    ledger.finish()
}

/// The first login with a password needs TLS or the server's public key, so the stock client makes it.
fn check_master_user(series: &str) -> Result<()> {
    let Some(dev) = up(series, &[], &[])? else { return Ok(()) };
    let (file, password) = (dev.data_dir().join("password"), "it's; secret");
    std::fs::write(&file, password)?;
    let create = [
        "cluster",
        "create",
        "shop",
        "--engine",
        "mysql",
        "--engine-version",
        series,
        "--instances",
        "2",
    ];
    let options =
        ["--user", "o'wner", "--database", "a`b", "--password-file", &file.to_string_lossy()];
    dev.sixfold(&[&create[..], &options].concat())?;
    let shown: serde_json::Value =
        serde_json::from_str(&dev.sixfold(&["cluster", "show", "shop", "--json"])?)?;
    let run = |endpoint: &str, user: &str, password: &str, sql: &str| {
        let mut endpoints = shown["endpoints"].as_array().into_iter().flatten();
        let found = endpoints.find(|one| one["name"] == endpoint).context("no such endpoint")?;
        let (host, port) = found["addresses"][0]
            .as_str()
            .and_then(|address| address.rsplit_once(':'))
            .context("no address")?;
        let mut command = client(&mysql_program(series, "mysql")?.to_string_lossy(), port.parse()?);
        command.args(["--host", host, "--user", user, "-NBe", sql]).env("MYSQL_PWD", password);
        anyhow::Ok(String::from_utf8(output(&mut command)?)?)
    };
    eventually(|| run("writer", "o'wner", password, "DO 0"))?;
    let sql = "CREATE TABLE `a``b`.t SELECT 1 AS id; SELECT DISTINCT plugin FROM mysql.user; SELECT VERSION()";
    let said = run("writer", "o'wner", password, sql)?;
    ensure!(said.starts_with(&format!("caching_sha2_password\n{series}.")), "{said}");
    let refused = dev.run("cluster modify shop --set lower_case_table_names=1");
    ensure!(refused.is_err_and(|error| error.to_string().contains("with which it was created")));
    run("writer", "o'wner", password, "CREATE USER a, b; GRANT PROXY ON a TO b")?;
    for (user, password) in [("root", ""), ("o'wner", ""), ("o'wner", "it's; secre")] {
        let refused = run("writer", user, password, "DO 0");
        ensure!(
            refused.is_err_and(|error| error.to_string().contains("Access denied")),
            "{user} gets in"
        );
    }
    eventually(|| {
        let seen = run("reader", "o'wner", password, "SELECT id + @@read_only FROM `a``b`.t")?;
        (seen == "2\n").then_some(()).context("the reader endpoint leads to no replica")
    })
}

/// A stock replica follows the writer endpoint by GTID, and a dump of a reader loads again.
fn check_consumers(series: &str) -> Result<()> {
    let gtids = ["--replicas=1", "--set=gtid_mode=ON", "--set=enforce_gtid_consistency=ON"];
    let Some(cluster) = up(series, &gtids, &[])? else { return Ok(()) };
    let (scratch, port) = (tempfile::tempdir()?, cluster.writer_port());
    open_to_everyone(scratch.path())?;
    connect(port)?.query("CALL mysql.rds_set_configuration('binlog retention hours', 24)")?;
    let mut ledger = Ledger::start(port, 2)?;
    ledger.progress(20)?;
    let exported = scratch.path().join("export");
    cluster.sixfold(&["export", "--to", &exported.to_string_lossy()])?;
    let stock = Stock::start(series, &exported)?;
    connect(stock.1)?.query(&format!(
        "CHANGE REPLICATION SOURCE TO source_host = '127.0.0.1', source_port = {port},
         source_user = 'root', source_auto_position = 1, source_connect_retry = 1, source_retry_count = 1000; START REPLICA"
    ))?;
    ledger.progress(20)?;
    ready(&cluster, "replica-1", "replica")?;
    cluster.kill("writer", "KILL")?;
    ready(&cluster, "replica-1", "writer")?;
    ledger.progress(20)?;
    ledger.finish()?;
    ledger.wait_until_visible(stock.1)?;

    cluster.start("writer")?;
    let (reader, dump) = (ready(&cluster, "writer", "replica")?, scratch.path().join("bank.sql"));
    ledger.wait_until_visible(reader)?;
    let tool = |name: &str, port| {
        anyhow::Ok(client(&mysql_program(series, name)?.to_string_lossy(), port))
    };
    let options = ["--single-transaction", "--set-gtid-purged=OFF", "--databases", "bank"];
    std::fs::write(&dump, output(tool("mysqldump", reader)?.args(options))?)?;
    connect(port)?.query("DROP DATABASE bank")?;
    output(tool("mysql", port)?.stdin(std::fs::File::open(&dump)?))?;
    check(&mut connect(port)?, &ledger.acknowledged(), 0)
}

fn check_insight(series: &str) -> Result<()> {
    let Some(cluster) = up(series, &[], &[])? else { return Ok(()) };
    let (mut root, mut waiter) = (connect(cluster.writer_port())?, connect(cluster.writer_port())?);
    root.query(
        "CREATE DATABASE a; CREATE TABLE a.t (id INT PRIMARY KEY); INSERT INTO a.t VALUES (1)",
    )?;
    let holder: u64 =
        value(&mut root, "BEGIN; DELETE FROM a.t; SELECT CONNECTION_ID()")?.parse()?;
    let waiting = std::thread::spawn(move || {
        waiter.query("SELECT * FROM a.t WHERE id = 1 FOR UPDATE").is_ok()
    });
    let report = crate::insight::wait_for_sample(
        &cluster,
        "writer",
        "SELECT * FROM a.t WHERE id = ? FOR UPDATE",
        "Lock:row",
    )?;
    ensure!(report["locks"][0]["holder"]["id"] == holder, "{}", report["locks"]);
    let text = cluster.sixfold(&["insight"])?;
    ensure!(text.contains(&format!("blocker  session {holder}")), "{text}");
    root.query("ROLLBACK")?;
    ensure!(waiting.join().is_ok_and(|has_rows| has_rows));
    Ok(())
}

on_both_series!(clones_exports_and_restores_of_an_encrypted_volume_are_whole, check_copies);
on_both_series!(a_copy_reads_its_grants_as_its_source_does, check_grants_of_a_copy);
on_both_series!(a_secondary_region_reads_and_takes_over, check_regions);
on_both_series!(the_agent_runs_a_cluster_with_its_master_user, check_master_user);
on_both_series!(a_stock_replica_and_a_dump_work_across_a_failover, check_consumers);
on_both_series!(insight_shows_who_holds_a_row, check_insight);
