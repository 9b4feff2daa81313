//! The MySQL edition's longer tests.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tests::cluster::regions::Regions;
use tests::cluster::{free_port_pair, sixfold_binary};
use tests::{Cluster, rounds};

use super::harness::{
    EVICT, Ledger, check, connect, crash, eventually, has, login, ready, refusal, up, value, verify,
};
use super::tools::{Stock, client, output};
use crate::backup::wait_for_backup;
use crate::restored_pages::{Pages, Way};

const WORKLOAD: &str = include_str!("../../../../crates/mysql/innodb/tests/it/workload.sql");

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Runs one of `tests/python`'s programs; false if their environment is not installed.
fn python(script: &str, arguments: &[&str]) -> Result<bool> {
    let python = repository().join("target/tools/venv/bin/python");
    if !has(&python.to_string_lossy()) {
        return Ok(false);
    }
    output(
        Command::new(python).arg(repository().join("tests/python").join(script)).args(arguments),
    )?;
    Ok(true)
}

fn checksums(port: u16, database: &str) -> Result<Vec<Option<String>>> {
    let tables = "dynamic, redundant, places, words, parts, renamed";
    let rows = connect(port)?.query(&format!("USE {database}; CHECKSUM TABLE {tables}"))?.rows;
    let sums: Vec<_> = rows.into_iter().map(|mut row| row.remove(1)).collect();
    ensure!(sums.iter().all(Option::is_some), "a table is missing: {sums:?}");
    Ok(sums)
}

pub(super) fn serve(cluster: &Cluster, volume: &str) -> Result<u16> {
    let port = free_port_pair()?;
    let said = cluster.sixfold(&["dev", "serve", volume, "--port", &port.to_string()])?;
    ensure!(said.contains("mysql://"), "{said}");
    Ok(port)
}

#[test]
fn kills_with_a_wiped_cache_lose_no_commit_and_no_ddl() -> Result<()> {
    let Some(cluster) = up(&["--group-size", "8MB"], EVICT)? else { return Ok(()) };
    let mut ledger = Ledger::start(cluster.writer_port(), 4)?;
    for round in 0..rounds(3, 20) {
        ledger.progress(10 + round * 37 % 50)?;
        crash(&cluster, "writer")?;
    }
    ledger.progress(10)?;
    ledger.finish()?;
    verify(&cluster)
}

#[test]
fn pymysql_the_client_and_a_dump_work_through_the_router() -> Result<()> {
    let Some(cluster) = up(&[], EVICT)?.filter(|_| tests::installed::program("mariadb-dump"))
    else {
        return Ok(());
    };
    let (port, mut root) = (cluster.writer_port(), connect(cluster.writer_port())?);
    root.query(WORKLOAD)?;
    root.query(
        "CREATE TABLE packed (id INT PRIMARY KEY, v TEXT) PAGE_COMPRESSED=1;
         INSERT INTO packed SELECT seq, REPEAT('x', 3000) FROM seq_1_to_4000; CREATE DATABASE copy",
    )?;
    let dump = cluster.data_dir().join("shop.sql");
    std::fs::write(
        &dump,
        output(client("mariadb-dump", port).args(["--single-transaction", "shop"]))?,
    )?;
    output(client("mariadb", port).arg("copy").stdin(std::fs::File::open(&dump)?))?;
    let before = checksums(port, "shop")?;
    python("mysql_client.py", &[&port.to_string()])?;
    crash(&cluster, "writer")?;
    ensure!(checksums(port, "copy")? == before && checksums(port, "shop")? == before);
    ensure!(value(&mut connect(port)?, "SELECT SUM(LENGTH(v)) FROM shop.packed")? == "12000000");
    verify(&cluster)
}

#[test]
fn a_zone_may_fail_and_one_more_node_only_pauses_commits() -> Result<()> {
    let Some(cluster) = up(&[], &[])? else { return Ok(()) };
    let (mut reader, mut writer) =
        (connect(cluster.writer_port())?, connect(cluster.writer_port())?);
    // No DDL runs yet: while it waits for the quorum it can hold InnoDB's dictionary, which readers need.
    reader
        .query("CREATE DATABASE d; CREATE TABLE d.held (id INT PRIMARY KEY) STATS_PERSISTENT=0")?;
    ["a1", "a2", "b1"].into_iter().try_for_each(|node| cluster.kill(node, "KILL"))?;
    let insert =
        std::thread::spawn(move || writer.query("INSERT INTO d.held VALUES (1)").map(drop));
    std::thread::sleep(Duration::from_secs(3));
    ensure!(!insert.is_finished(), "a commit was answered with three copies");
    ensure!(
        value(&mut reader, "SELECT COUNT(*) FROM d.held")? == "0",
        "a commit was visible early"
    );
    cluster.start("b1")?;
    insert.join().expect("no panic")?;

    let mut ledger = Ledger::start(cluster.writer_port(), 2)?;
    ledger.progress(20)?;
    cluster.kill("b1", "KILL")?;
    cluster.start("b1")?;
    ledger.progress(20)?;
    crash(&cluster, "writer")?;
    ledger.progress(20)?;
    ledger.finish()
}

#[test]
fn a_zone_and_one_more_node_lost_for_good_are_replaced_and_commits_resume() -> Result<()> {
    let Some(cluster) = up(&["--spares", "--replace-after", "12"], &[])? else { return Ok(()) };
    let mut ledger = Ledger::start(cluster.writer_port(), 2)?;
    ledger.progress(20)?;
    for name in ["a1", "a2", "b1"] {
        cluster.kill(name, "KILL")?;
        cluster.wipe(name)?;
    }
    ledger.progress(20)?;
    crash(&cluster, "writer")?;
    ledger.progress(20)?;
    ledger.finish()?;
    verify(&cluster)
}

#[test]
fn a_replaced_writer_answers_no_client_and_replicas_follow_its_successor() -> Result<()> {
    let Some(cluster) = up(&["--replicas", "2"], &[])? else { return Ok(()) };
    let mut ledger = Ledger::start(cluster.writer_port(), 2)?;
    let replicas =
        [ready(&cluster, "replica-1", "replica")?, ready(&cluster, "replica-2", "replica")?];
    let mut stale = connect(ready(&cluster, "writer", "writer")?)?;
    ledger.progress(20)?;
    replicas.iter().try_for_each(|port| ledger.wait_until_visible(*port))?;

    cluster.kill("writer", "STOP")?;
    cluster.wait_until("a replica is promoted", |status| {
        let mut instances = status["instances"].as_array().into_iter().flatten();
        instances.any(|one| {
            one["name"] != "writer" && one["role"] == "writer" && one["state"] == "ready"
        })
    })?;
    ledger.progress(20)?;
    let question = std::thread::spawn(move || stale.query("SELECT COUNT(*) FROM bank.transfers"));
    cluster.kill("writer", "CONT")?;
    ensure!(question.join().expect("no panic").is_err(), "the old writer answered");
    let rejoined = ready(&cluster, "writer", "replica")?;
    replicas.iter().chain([&rejoined]).try_for_each(|port| ledger.wait_until_visible(*port))?;

    cluster.sixfold(&["failover", "--target", "writer"])?;
    ready(&cluster, "writer", "writer")?;
    ledger.progress(20)?;
    replicas.iter().try_for_each(|port| ledger.wait_until_visible(*port))?;
    ledger.finish()
}

#[test]
fn the_cache_stays_small_and_a_replica_rebases_when_its_own_is_full() -> Result<()> {
    let Some(cluster) = up(&["--replicas", "1", "--cache-size", "4MB"], &[])? else {
        return Ok(());
    };
    let replica = ready(&cluster, "replica-1", "replica")?;
    let server_id = || value(&mut login(replica, "root", "")?, "SELECT @@server_id");
    let (first, mut root) = (server_id()?, connect(cluster.writer_port())?);
    root.query(
        "CREATE DATABASE d; USE d; CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, v TEXT)",
    )?;
    for _ in 0..12 {
        root.query("INSERT INTO t (v) SELECT REPEAT(MD5(seq), 150) FROM seq_1_to_1000")?;
    }
    let sum = "SELECT SUM(CRC32(v)) FROM d.t";
    let expected = value(&mut root, sum)?;
    eventually(|| {
        ensure!(server_id()? != first, "the replica has not rebased");
        ensure!(value(&mut login(replica, "root", "")?, sum)? == expected, "the replica is behind");
        Ok(())
    })?;
    let data = PathBuf::from(cluster.writer()?["data_dir"].as_str().context("a data directory")?);
    let file = std::fs::metadata(data.join("d/t.ibd"))?;
    let used = std::os::unix::fs::MetadataExt::blocks(&file) * 512;
    ensure!(file.len() > 50 << 20 && used < 6 << 20, "{used} of {} bytes are local", file.len());
    eventually(|| {
        let files = root.query("SHOW BINARY LOGS")?.rows.len();
        (files <= 6).then_some(()).context("binary logs are not purged")
    })?;

    cluster.sixfold(&["volume", "limit", "main", "64MB"])?;
    let fill = "INSERT INTO t (v) SELECT REPEAT('y', 5000) FROM seq_1_to_500";
    ensure!(eventually(|| refusal(&mut root, fill))?.contains("is full"));
    verify(&cluster)
}

#[test]
fn a_clone_and_a_restore_to_before_a_drop_are_whole() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let url = format!("file://{}", backups.path().display());
    let Some(cluster) = up(&["--backup", &url, "--group-size", "8MB"], &[])? else { return Ok(()) };
    let mut ledger = Ledger::start(cluster.writer_port(), 2)?;
    ledger.progress(50)?;
    let cloned = ledger.acknowledged();
    cluster.sixfold(&["volume", "clone", "main", "copy"])?;
    check(&mut connect(serve(&cluster, "copy")?)?, &cloned, 0)?;

    ledger.finish()?;
    let mut root = connect(cluster.writer_port())?;
    root.query("CREATE DATABASE other; CREATE SEQUENCE other.unchecked")?;
    let time = value(&mut root, "SELECT DATE_FORMAT(UTC_TIMESTAMP(6), '%Y-%m-%dT%H:%i:%s.%fZ')")?;
    root.query("TRUNCATE bank.accounts; DROP DATABASE bank")?;
    for (name, method) in [("eager", "--eager"), ("lazy", "--lazy")] {
        cluster.sixfold(&["restore", "--to-time", &time, "--name", name, method])?;
        check(&mut connect(serve(&cluster, name)?)?, &ledger.acknowledged(), 0)?;
    }
    let drill = cluster.sixfold(&["backup", "verify"])?;
    ensure!(drill.contains("CHECK TABLE passed"), "{drill}");
    // A host without the server has no result to record.
    let mut elsewhere = Command::new(sixfold_binary());
    elsewhere.args(["backup", "verify", "--dir"]).arg(cluster.data_dir());
    let refused = elsewhere.env("SIXFOLD_MARIADBD", "/nonexistent").output()?;
    crate::backup::assert_refused(refused, "on this host");
    let status = cluster.sixfold(&["backup", "status"])?;
    ensure!(status.contains("passed at") && !status.contains("FAILED"), "{status}");
    let rewound = cluster.sixfold(&["volume", "rewind", "main", "--to-time", &time])?;
    ensure!(rewound.contains("rewound") && !rewound.contains("replication slots"), "{rewound}");
    eventually(|| check(&mut login(cluster.writer_port(), "root", "")?, &ledger.acknowledged(), 0))
}

#[test]
fn pages_that_are_restored_from_saved_files_equal_the_volumes() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let url = format!("file://{}", backups.path().display());
    let Some(cluster) = up(&["--backup", &url, "--group-size", "8MB"], &[])? else { return Ok(()) };
    wait_for_backup(&cluster, &[], |of| of["latest_time"].is_string())?;
    let (mut root, mut positions) = (connect(cluster.writer_port())?, Vec::new());
    root.query("CREATE DATABASE shop; USE shop")?;
    for round in [
        "CREATE TABLE a(n INT PRIMARY KEY) SELECT seq n, REPEAT('a', 200) t FROM seq_1_to_20000",
        "CREATE TABLE b SELECT * FROM a; DROP TABLE a; UPDATE b SET n = -n WHERE n % 3 = 0",
    ] {
        root.query(round)?;
        positions.push(Pages::of(&cluster, "main")?);
    }
    crate::backup::wait_for_save(&cluster, backups.path())?;
    positions.iter().try_for_each(|pages| pages.check_restores(&cluster, &url))?;
    positions[1].check_restore(&cluster, &url, Way::Lazy, "served")?;
    let count = value(
        &mut connect(serve(&cluster, "served")?)?,
        "SELECT COUNT(*) FROM shop.b WHERE n < 0",
    )?;
    ensure!(count == "6666", "{count} rows were updated");
    Ok(())
}

#[test]
fn the_same_nodes_hold_volumes_of_both_engines() -> Result<()> {
    if !tests::installed::mariadb() {
        return Ok(());
    }
    let cluster = Cluster::up(tests::Options::default())?;
    let (dir, port) = (tempfile::tempdir()?, free_port_pair()?);
    tests::cluster::open_to_everyone(dir.path())?;
    let control = cluster.control_address()?;
    let instance = |volume: &str| {
        let mut command = Command::new(sixfold_binary());
        command.args(["compute", "--engine", "mysql", "--name", "maria", "--volume", volume]);
        command.args(["--control", &control, "--port", &port.to_string(), "--dir"]);
        command.arg(dir.path().join("a b")).stdin(Stdio::null());
        command.env("SIXFOLD_MYSQL_PASSWORD", "p'w").env("SIXFOLD_MYSQL_DATABASE", "first db");
        command
    };
    let refused = String::from_utf8(instance("main").output()?.stderr)?;
    ensure!(refused.contains("belongs to PostgreSQL"), "{refused}");
    let unsafe_setting = instance("maria").args(["--set", "sync_binlog=0"]).output()?;
    ensure!(String::from_utf8(unsafe_setting.stderr)?.contains("cannot set sync_binlog"));

    let mut daemon = instance("maria").spawn()?;
    let outcome = eventually(|| login(port, "root", "p'w")).and_then(|mut root| {
        root.query("USE `first db`; CREATE TABLE t SELECT seq FROM seq_1_to_100")?;
        ensure!(login(port, "root", "").is_err(), "root needs no password");
        cluster.connect()?.batch_execute("create table t as select generate_series(1, 100)")?;
        // The server's own port answers before the control plane hears that it is ready.
        let verify = || cluster.try_sixfold(&["verify-volume", "--volume", "maria"]);
        let verified = eventually(|| {
            Some(verify()?).filter(|output| output.status.code() != Some(2)).context("inconclusive")
        })?;
        ensure!(verified.status.success(), "{verified:?}");
        cluster.verify_volume().map(drop)
    });
    daemon.kill().and_then(|()| daemon.wait())?;
    outcome
}

#[test]
fn a_secondary_region_reads_and_takes_over() -> Result<()> {
    if !tests::installed::mariadb() {
        return Ok(());
    }
    let regions = Regions::up(&["east", "west"], tests::Options::with(&["--engine", "mysql"]))?;
    let mut ledger = Ledger::start(regions.port(0), 2)?;
    ledger.progress(20)?;
    ledger.wait_until_visible(regions.port(1) + 1)?;

    eventually(|| {
        let has_replica = regions.view(0)?.regions.iter().any(|region| region.replicas > 0);
        has_replica.then_some(()).context("east does not know of west's replica")
    })?;
    let refused = regions.try_sixfold(0, &["cluster", "modify", "main", "--set=log_bin=OFF"])?;
    ensure!(
        String::from_utf8_lossy(&refused.stderr).contains("region west has a replica"),
        "{refused:?}"
    );

    regions.global(&["switchover", "--to", "west"])?;
    ledger.progress(20)?;
    ledger.wait_until_visible(regions.port(0) + 1)?;
    ledger.finish()?;

    // With nothing in flight, an unplanned failover loses nothing either.
    regions.wait_until_current(0, regions.view(1)?.config.term())?;
    eventually(|| {
        let status = connect(regions.port(0) + 1)?.query("SHOW SLAVE STATUS")?;
        ensure!(status.get("Seconds_Behind_Master") == Some("0"), "{status:?}");
        Ok(())
    })?;
    ensure!(regions.try_sixfold(0, &["dev", "kill", "west"])?.status.success());
    eventually(|| {
        let mut reader = connect(regions.port(0) + 1)?;
        ensure!(refusal(&mut reader, "SHOW SLAVE STATUS")?.contains("its region is behind"));
        ensure!(value(&mut reader, super::readers::OWN_ROW)? == "0 1");
        Ok(())
    })?;
    regions.global(&["failover", "--to", "east", "--allow-data-loss"])?;
    eventually(|| {
        let mut root = login(regions.port(0), "root", "")?;
        root.query("CREATE OR REPLACE TABLE bank.after (id INT)")?;
        check(&mut root, &ledger.acknowledged(), 0)
    })
}

#[test]
fn the_agent_runs_a_mysql_cluster_with_its_master_user() -> Result<()> {
    let Some(dev) = up(&[], &[])? else { return Ok(()) };
    let file = dev.data_dir().join("password");
    std::fs::write(&file, "it's; secret")?;
    let file = file.to_string_lossy();
    let create = ["cluster", "create", "shop", "--engine", "mysql", "--instances", "2"];
    let options = ["--user", "o'wner", "--database", "a`b", "--password-file", &file];
    dev.sixfold(&[&create[..], &options].concat())?;
    let shown: serde_json::Value =
        serde_json::from_str(&dev.sixfold(&["cluster", "show", "shop", "--json"])?)?;
    let session = |endpoint: &str, user: &str, password: &str| {
        let mut endpoints = shown["endpoints"].as_array().into_iter().flatten();
        let found = endpoints.find(|one| one["name"] == endpoint).context("no such endpoint")?;
        let stream = std::net::TcpStream::connect(found["addresses"][0].as_str().context("none")?)?;
        anyhow::Ok(mywire::Client::login(stream, user, password)?)
    };
    let owner = |endpoint: &str| session(endpoint, "o'wner", "it's; secret");
    eventually(|| owner("writer"))?.query("CREATE TABLE `a``b`.t SELECT 1 AS id")?;
    ensure!(session("writer", "root", "").is_err(), "root exists without a password");
    eventually(|| {
        let seen = value(&mut owner("reader")?, "SELECT id + @@read_only FROM `a``b`.t")?;
        (seen == "2").then_some(()).context("the reader endpoint leads to no replica")
    })
}

#[test]
fn mariadb_11_keeps_everything_through_a_lost_cache_and_a_failover() -> Result<()> {
    super::lose_the_cache_and_fail_over("11.8")
}

#[test]
fn replicas_of_mariadb_11_equal_the_writer() -> Result<()> {
    super::mixed::check(&["--engine-version=11.8"])
}

#[test]
fn a_replica_of_mariadb_11_has_the_writers_rows_after_random_statements() -> Result<()> {
    super::differential::check("11.8")
}

#[test]
fn a_replica_of_mariadb_11_computes_columns_in_the_writers_time_zone() -> Result<()> {
    super::generated::check_unequal_defaults()
}

#[test]
fn imports_into_mariadb_11_have_the_sources_rows() -> Result<()> {
    [("10.11", "11.8"), ("11.8", "11.8")]
        .into_iter()
        .try_for_each(|series| super::imports::check(series, 50))
}

#[test]
fn mariadb_11_runs_without_a_binary_log() -> Result<()> {
    super::no_binlog::check("11.8")
}

#[test]
fn a_reader_of_mariadb_11_never_stays_on_old_rows() -> Result<()> {
    super::readers::check("11.8")
}

#[test]
fn the_servers_of_a_replica_of_mariadb_11_act_as_one() -> Result<()> {
    super::moves::check_peers(&["--engine-version", "11.8"])
}

#[test]
fn a_replaced_server_of_mariadb_11_lets_no_reader_wait_behind_its_replay() -> Result<()> {
    super::moves::check_blocking_replay("11.8")
}

#[test]
fn connections_to_mariadb_11_outlast_changes_beyond_the_cache() -> Result<()> {
    super::moves::check_small_cache("11.8")
}

/// The snapshot's rows are first read at the end, so they come from storage as of the pin.
#[test]
fn a_snapshot_on_a_replica_outlasts_a_gigabyte_of_log() -> Result<()> {
    let roomy = ["--set=innodb_buffer_pool_size=128M", "--set=innodb_log_file_size=256M"];
    let Some(cluster) = up(&roomy, &[])? else { return Ok(()) };
    let mut root = connect(cluster.writer_port())?;
    root.query(
        "CREATE DATABASE d; USE d; CREATE TABLE filler (id INT PRIMARY KEY, v LONGBLOB);
         CREATE TABLE t (id INT PRIMARY KEY, v TEXT) SELECT seq AS id, REPEAT(MD5(seq), 30) AS v FROM seq_1_to_5000",
    )?;
    let sum = "SELECT SUM(CRC32(v)) FROM d.t";
    let before = value(&mut root, sum)?;
    cluster.sixfold(&["replica", "add"])?;
    let replica = ready(&cluster, "replica-1", "replica")?;
    let mut dump = connect(replica)?;
    dump.query("START TRANSACTION WITH CONSISTENT SNAPSHOT")?;
    root.query("SET sql_log_bin = 0; UPDATE t SET v = 'changed'; SET sql_log_bin = 1")?;
    let control = registry::Client::new(&cluster.control_address()?);
    let held = || -> Result<u64> {
        let hold = control.replicas()?.pop().and_then(|replica| replica.report.hold);
        Ok(hold.map_or(0, |hold| hold.behind_bytes))
    };
    while held()? < types::REPLICA_BEHIND_BYTES_MAX / 2 * 3 {
        root.query("REPLACE INTO filler VALUES (1, REPEAT(UUID(), 100000))")?;
        dump.query("DO 0").context("the snapshot's session was closed")?;
    }
    ensure!(value(&mut dump, sum)? == before);
    ensure!(value(&mut connect(replica)?, sum)? == value(&mut root, sum)?);
    Ok(())
}

/// Both change how the server calls the preload library's hooks.
#[test]
fn replicas_work_with_the_performance_schema_and_a_thread_pool() -> Result<()> {
    let options = [
        "--set=performance_schema=ON",
        "--set=thread_handling=pool-of-threads",
        "--engine-version",
    ];
    ["10.11", "11.8"].into_iter().map(|series| [&options[..], &[series]].concat()).try_for_each(
        |all| super::replicas::check(&all).and_then(|()| super::moves::check_peers(&all)),
    )
}

/// A pool watches each socket with epoll, and 11.8 is another build.
#[test]
fn a_thread_pool_and_mariadb_11_take_a_routers_sockets() -> Result<()> {
    let pool = "--set=thread_handling=pool-of-threads";
    super::handoff::check(&[pool])?;
    super::handoff::check(&["--engine-version=11.8", pool])?;
    super::handoff::check(&["--engine-version=11.8"])
}

#[test]
fn myloader_loads_views_and_replicas_get_its_unlogged_rows() -> Result<()> {
    let Some(cluster) = up(&["--replicas=1"], &[])?.filter(|_| has("/usr/bin/myloader")) else {
        return Ok(());
    };
    let (dir, replica) = (tempfile::tempdir()?, ready(&cluster, "replica-1", "replica")?);
    let stock = Stock::create(&dir.path().join("stock"))?;
    connect(stock.port)?.query(
        "CREATE DATABASE a; CREATE TABLE a.t SELECT 7 AS id; CREATE VIEW a.v AS SELECT * FROM a.t",
    )?;
    for (program, port, option) in
        [("mydumper", stock.port, "-o"), ("myloader", cluster.writer_port(), "-d")]
    {
        let options = ["-h", "127.0.0.1", "-P", &port.to_string(), "-u", "root", "-B", "a", option];
        output(Command::new(program).args(options).arg(dir.path().join("dump")))?;
    }
    eventually(|| {
        (value(&mut login(replica, "root", "")?, "SELECT * FROM a.v")? == "7")
            .then_some(())
            .context("no rows")
    })
}
