//! Refusals, kills at each step, and the sources that need more than a plain stream.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::cluster::{PATIENCE, connect_to, free_port_pair, signal};
use tests::hard::{run, sound, value};
use tests::stock::unprivileged;
use tests::tools::pg_bin;
use tests::{Cluster, Ledger, Options, Stock};

use super::support::{Exported, LATER, PASSWORD, Running, Source, check_contents};
use crate::backup::assert_refused;

pub(crate) fn names(cluster: &Cluster) -> Result<Vec<String>> {
    let list: Value = serde_json::from_str(&cluster.sixfold(&["volume", "list", "--json"])?)?;
    let volumes = list["volumes"].as_array().context("volumes")?.iter();
    Ok(volumes.filter_map(|volume| volume["name"].as_str().map(str::to_owned)).collect())
}

/// Every file's name, size and time of change.
fn listing(dir: &Path) -> Result<Vec<u8>> {
    Ok(Command::new("find").arg(dir).args(["-printf", "%p %s %C@\n"]).output()?.stdout)
}

#[test]
fn what_cannot_be_imported_is_refused_with_source_and_volumes_untouched() -> Result<()> {
    let mut source = Source::start(&[])?;
    let cluster = Cluster::up(Options::default())?;
    let (url, data) = (source.url(), source.data().to_string_lossy().into_owned());
    let refused = |from: &str, more: &[&str], cause: &str| -> Result<()> {
        let output = cluster.try_sixfold(&[&["import", "--from", from], more].concat())?;
        assert!(!String::from_utf8_lossy(&output.stderr).contains(PASSWORD), "{output:?}");
        assert_refused(output, cause);
        assert_eq!(names(&cluster)?, ["main"]);
        Ok(())
    };
    let new = &["--volume=shop"];
    refused(&url, &[], "add --replace")?;
    refused(&url, &["--volume=Shop"], "not a valid volume name")?;
    refused(&url.replace("%2F", "x"), new, "password authentication failed")?;
    refused(&url.replace("%2F", "%zz"), new, "not a valid connection URL")?;
    refused(&url.replace("%2F", "/"), new, "not a valid connection URL")?;
    refused(&url.replace("postgres://", "oracle://"), new, "begins with postgres://")?;
    refused(&data, new, "a server is running")?;
    refused(&source.dir.path().to_string_lossy(), new, "not a PostgreSQL data directory")?;

    let wrong_password = url.replace("%2F", "x");
    refused(&wrong_password, &["--volume=shop", "--cutover", "--source-stopped"], "is running")?;

    let mut client = connect_to(source.port())?;
    run(
        &mut client,
        "select pg_create_physical_replication_slot('s' || n) from generate_series(1, 10) n",
    )?;
    refused(&url, new, "no free replication slot")?;
    run(&mut client, "select pg_drop_replication_slot(slot_name) from pg_replication_slots")?;
    run(&mut client, "begin; insert into marks values ('open')")?;
    refused(&url, &["--volume=shop", "--cutover"], "still being written to")?;
    run(
        &mut client,
        "rollback; create table heavy as select repeat('x', 1000) from generate_series(1, 45000)",
    )?;
    cluster.sixfold(&["volume", "limit", "main", "64MB"])?;
    refused(&url, &["--replace"], "too little space")?;

    // As on a source with other software than this host's.
    run(
        &mut client,
        "drop table heavy;
         update pg_extension set extname = 'elsewhere' where extname = 'amcheck';
         create collation icu_german (provider = icu, locale = 'de', version = '1.2');
         create collation absent (locale = 'C');
         update pg_collation set collcollate = 'xx_YY.UTF-8' where collname = 'absent';
         create table sorted(a text collate icu_german, b text collate absent)",
    )?;
    let causes = ["extension elsewhere", "ICU version 1.2", "locale xx_YY.UTF-8 is not installed"];
    causes.iter().try_for_each(|cause| refused(&url, new, cause))?;
    cluster.sixfold(&[
        "import",
        "--from",
        &url,
        "--volume=shop",
        "--check",
        "--ignore=extensions,collations",
    ])?;
    assert_eq!(source.slots()?, 0);

    let table: String = value(&mut client, "select pg_relation_filepath('dropped')")?;
    drop((client, source.server.take()));
    let before = listing(source.dir.path())?;
    causes.iter().try_for_each(|cause| refused(&data, new, cause))?;
    assert!(before == listing(source.dir.path())?, "the source was written to");
    // As after `pg_resetwal` has moved the WAL back.
    fs::File::options().write(true).open(source.data().join(table))?.write_all_at(&[9], 0)?;
    refused(&data, &["--volume=shop", "--ignore=extensions,collations"], "beyond the end")?;
    fs::rename(source.dir.path().join("elsewhere"), source.dir.path().join("unmounted"))?;
    refused(&data, new, "is missing or unreadable")?;
    fs::write(source.data().join("PG_VERSION"), "13\n")?;
    refused(&data, new, "the source is PostgreSQL 13")?;

    assert_refused(cluster.try_sixfold(&["export", "--to", &data])?, "is not empty");
    let upgrade = |to| cluster.try_sixfold(&["volume", "upgrade", "main", "--to", to]);
    assert_refused(upgrade("15")?, "already runs PostgreSQL 15");
    assert_refused(upgrade("19")?, "not supported");
    let mut session = cluster.connect()?;
    run(&mut session, "create extension adminpack")?;
    assert_refused(upgrade("18")?, "extension adminpack");
    run(&mut session, "drop extension adminpack; create table refers(to_function regproc)")?;
    assert_refused(upgrade("18")?, "public.refers.to_function");
    run(&mut session, "drop table refers").context("a refused upgrade ends no session")?;
    assert_eq!(names(&cluster)?, ["main"]);
    Ok(())
}

#[test]
fn an_import_survives_kills_restarts_and_unlogged_copies_of_its_source() -> Result<()> {
    let mut source = Source::start(&[("track_commit_timestamp", "on")])?;
    let cluster = Cluster::up(Options::default())?;
    let ledger = Ledger::start(source.port(), 0, 2).paced();
    let import = ["import", "--from", &source.url(), "--volume=shop"];
    let with = |more: &[&'static str]| [&import[..], more].concat();

    Running::start(&cluster, &import)?.kill_after("retains the source's WAL")?;
    Running::start(&cluster, &import)?.kill_after("copied")?;
    let mut cancelled = Running::start(&cluster, &import)?;
    cancelled.wait_for("caught up")?;
    // It stands for a command whose host is gone, and whose connection still holds the slot.
    signal(cancelled.pid(), libc::SIGSTOP);
    cluster.sixfold(&with(&["--cancel"]))?;
    drop(cancelled);
    assert_eq!((names(&cluster)?, source.slots()?), (vec!["main".to_owned()], 0));

    let mut follower = Running::start(&cluster, &import)?;
    follower.wait_for("caught up")?;
    run(&mut connect_to(source.port())?, "create database copied strategy file_copy")?;
    follower.wait_for("copying again")?;
    follower.wait_for("caught up")?;
    cluster.kill("a1", "KILL")?;
    run(&mut connect_to(source.port())?, LATER)?;
    source.server = Some(source.server.take().context("running")?.restart(source.dir.path())?);
    follower.wait_for("lost the source")?;
    follower.wait_for("caught up")?;
    ledger.wait_for_progress(50, PATIENCE)?;
    // Otherwise the volume could still end with the restart's shutdown checkpoint.
    let mut client = connect_to(source.port())?;
    let written: String = value(&mut client, "select pg_current_wal_lsn()::text")?;
    let is_stored = format!("select restart_lsn >= '{written}' from pg_replication_slots");
    tests::cluster::systemd::eventually(|| {
        anyhow::ensure!(value::<bool>(&mut client, &is_stored)?, "the import is behind");
        Ok(())
    })?;
    drop((follower, client));

    // The source stops while nothing follows it, so its last commits are not in the volume.
    ledger.wait_for_progress(50, PATIENCE)?;
    drop(source.server.take());
    assert_refused(cluster.try_sixfold(&with(&["--cutover"]))?, "--source-stopped");
    assert_refused(
        cluster.try_sixfold(&with(&["--cutover", "--source-stopped"]))?,
        "commits may be missing",
    );
    let promised = ledger.stop();
    let server = Stock::adopt(source.dir.path())?;
    let url = source.url().replace(&format!(":{}", source.port()), &format!(":{}", server.port));
    let mut follower = Running::start(&cluster, &["import", "--from", &url, "--volume=shop"])?;
    follower.wait_for("caught up")?;
    drop(server);
    follower.wait_for("lost the source")?;
    let port = free_port_pair()?;
    let serve = format!("--port={port}");
    let mut cutover = with(&["--cutover", "--source-stopped"]);
    cutover.push(&serve);
    let output = cluster.try_sixfold(&cutover)?;
    let said = String::from_utf8(output.stderr)?;
    ensure!(output.status.success(), "{said}");
    let mut show = Command::new(pg_bin().join("pg_controldata"));
    let shown = String::from_utf8(show.arg(source.data()).env("LC_ALL", "C").output()?.stdout)?;
    let location = shown.lines().find_map(|line| line.strip_prefix("Latest checkpoint location:"));
    let location = location.context("pg_controldata shows no checkpoint")?.trim();
    ensure!(said.contains(&format!("should show {location} as")), "{location}: {said}");
    follower.finish()?;

    let mut client = connect_to(port)?;
    promised.verify(&mut client)?;
    run(&mut client, "commit prepared 'open'")?;
    let rest = "select count(*) from ledger_a, pg_database where datname = 'copied' \
                and pg_xact_commit_timestamp(ledger_a.xmin) is null";
    assert_eq!(value::<i64>(&mut client, rest)?, 0, "commit timestamps are missing");
    assert_eq!(value::<i64>(&mut client, "select count(*) from pg_database")?, 4);
    check_contents(&mut client)
}

#[test]
fn a_directory_with_checksums_is_imported_and_exported_despite_kills() -> Result<()> {
    let mut source = Source::start(&[("wal_level", "minimal"), ("max_wal_senders", "0")])?;
    let cluster = Cluster::up(Options::with(&["--replicas=1"]))?;
    assert_refused(
        cluster.try_sixfold(&["import", "--from", &source.url(), "--replace"])?,
        "wal_level = minimal",
    );
    let ledger = Ledger::start(source.port(), 0, 2);
    ledger.wait_for_progress(100, PATIENCE)?;
    let (promised, mut client) = (ledger.stop(), connect_to(source.port())?);
    let table = source
        .data()
        .join(value::<String>(&mut client, "select pg_relation_filepath('ledger_a')")?);
    run(&mut client, LATER)?;
    drop((client, source.server.take()));
    let checksums = |action: &str, data: &Path| -> Result<()> {
        let mut command = unprivileged(&pg_bin().join("pg_checksums"))?;
        let output = command.args([action, "--no-sync"]).arg(data).current_dir("/").output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    checksums("--enable", &source.data())?;

    let data = source.data().to_string_lossy().into_owned();
    let (import, intact) = (["import", "--from", &data, "--replace"], fs::read(&table)?);
    fs::File::options().write(true).open(&table)?.write_all_at(b"damage", 8000)?;
    assert_refused(cluster.try_sixfold(&import)?, "wrong checksum");
    assert_eq!(names(&cluster)?, ["main"]);
    fs::write(&table, intact)?;
    Running::start(&cluster, &import)?.kill_after("copying")?;
    cluster.sixfold(&import)?;
    promised.verify(&mut cluster.connect_when_ready()?)?;
    sound(&cluster)?;

    // The prepared transaction comes along once more.
    let exported = Exported::new()?;
    let export = ["export", "--to", &exported.path()];
    let mut stopped = Running::start(&cluster, &export)?;
    stopped.wait_for("exporting")?;
    signal(stopped.pid(), libc::SIGSTOP);
    let is_complete = Path::new(&exported.path()).join("PG_VERSION").exists();
    drop(stopped);
    if !is_complete {
        cluster.sixfold(&export)?;
        assert!(!names(&cluster)?.contains(&"main.exporting".to_owned()));
    }
    checksums("--check", Path::new(&exported.path()))?;
    let mut client = exported.start()?;
    promised.verify(&mut client)?;
    run(&mut client, "commit prepared 'open'")?;
    check_contents(&mut client)?;

    let replica = |status: &Value| {
        status["instances"]
            .as_array()
            .is_some_and(|all| all.iter().filter(|one| one["state"] == "ready").count() == 2)
    };
    cluster.wait_until("the replica has attached to the import", replica)?;
    cluster.sixfold(&["failover"])?;
    promised.verify(&mut cluster.connect_when_ready()?).map(drop)
}

#[test]
fn an_upgrade_that_is_killed_at_any_step_loses_nothing_and_can_be_undone() -> Result<()> {
    let Some(_minor) = tests::cluster::minors::upgradable_to(18)? else { return Ok(()) };
    let cluster = Cluster::up(Options::with(&["--replicas=1"]))?;
    Ledger::create(&mut cluster.connect()?)?;
    let ledger = Ledger::start(cluster.writer_port(), 0, 2).paced();
    let upgrade = ["volume", "upgrade", "main", "--to=18"];
    let major = || {
        value::<i32>(
            &mut cluster.connect_when_ready()?,
            "select current_setting('server_version_num')::int / 10000",
        )
    };
    for step in ["checking the upgrade", "exporting", "running pg_upgrade", "importing the result"]
    {
        Running::start(&cluster, &upgrade)?.kill_after(step)?;
        ledger
            .wait_for_progress(20, PATIENCE)
            .with_context(|| format!("killed at `{step}`\n{}", cluster.logs()))?;
        if major()? == 18 {
            // The kill came too late.
            return ledger.stop().verify(&mut cluster.connect_when_ready()?).map(drop);
        }
    }

    // A command that stalls loses its lease, and must not switch to a copy that lacks later commits.
    let mut stalled = Running::start(&cluster, &upgrade)?;
    stalled.wait_for("running pg_upgrade")?;
    signal(stalled.pid(), libc::SIGSTOP);
    ledger.wait_for_progress(20, PATIENCE)?;
    signal(stalled.pid(), libc::SIGCONT);
    stalled.wait_for("suspension has lapsed")?;
    assert_eq!(names(&cluster)?, ["main"]);
    drop(stalled);
    let before = ledger.stop();

    cluster.sixfold(&upgrade)?;
    assert_eq!(
        (major()?, names(&cluster)?),
        (18, vec!["main".to_owned(), "main.before-1".to_owned()])
    );
    before.verify(&mut cluster.connect_when_ready()?)?;
    let said = cluster.try_sixfold(&["volume", "rewind", "main", "--undo", "--check"])?.stderr;
    let said = String::from_utf8(said)?;
    assert!(said.contains("from PostgreSQL 18 to PostgreSQL 15"), "{said}");
    cluster.sixfold(&["volume", "rewind", "main", "--undo"])?;
    assert_eq!(major()?, 15);
    before.verify(&mut cluster.connect_when_ready()?).map(drop)
}

#[test]
fn the_copies_of_an_upgrade_do_not_consume_the_volumes_subscriptions() -> Result<()> {
    let Some(_minor) = tests::cluster::minors::upgradable_to(18)? else { return Ok(()) };
    let publisher = Source::start(&[("wal_level", "logical"), ("log_connections", "on")])?;
    // So that only a copy could connect.
    let cluster = Cluster::up(Options::with(&["--set=max_logical_replication_workers=0"]))?;
    run(&mut connect_to(publisher.port())?, "create publication news for table marks")?;
    let subscribe = format!(
        "create table marks(mark text);
         create subscription news connection 'host=127.0.0.1 port={} user=postgres' publication news",
        publisher.port()
    );
    run(&mut cluster.connect()?, &subscribe)?;
    let connections = || {
        let log = fs::read_to_string(publisher.dir.path().join("log"))?;
        anyhow::Ok(log.matches("replication connection authorized").count())
    };
    assert_eq!(connections()?, 1);
    cluster.sixfold(&["volume", "upgrade", "main", "--to=18", "--check"])?;
    assert_eq!(connections()?, 1);
    Ok(())
}
