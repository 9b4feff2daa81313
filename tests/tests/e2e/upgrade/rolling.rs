//! A running deployment goes from a release to the current build zone by zone, under a ledger.

use anyhow::{Result, ensure};
use tests::Ledger;
use tests::cluster::{PATIENCE, connect_to};
use tests::hard::value;

use super::hosts::{Hosts, ZONES};
use super::{Build, Cluster as _, NODES, Release, scratch};

fn switch_to(hosts: &Hosts, from: &str, to: &str, ledger: &Ledger) -> Result<()> {
    hosts.sixfold(&format!("failover --target {to}"))?;
    hosts.wait_for_instance(to, "writer")?;
    hosts.wait_for_instance(from, "replica")?;
    ledger.wait_for_progress(100, PATIENCE)?;
    // Wire 4: a load is compressed and paced between writers and nodes of either build.
    let load =
        "insert into noise select repeat(md5(n::text), 30)::bytea from generate_series(1, 9000) n";
    connect_to(hosts.port(to))?.batch_execute(load)?;
    ledger.wait_for_progress(10, PATIENCE)?;
    // Every replica, of either build, follows this writer.
    let count = "select count(*) from ledger_a";
    let rows: i64 = value(&mut connect_to(hosts.port(to))?, count)?;
    hosts.wait_for("status", "the replicas have the writer's rows", |_| {
        let has = |az| value::<i64>(&mut connect_to(hosts.port(&format!("db-{az}")))?, count);
        ZONES.into_iter().all(|az| has(az).is_ok_and(|has| has >= rows))
    })?;
    Ok(())
}

/// Empties a zone's second node while its first is down, so that it copies from the other zones.
fn rebuild(hosts: &mut Hosts, build: &Build, az: &str) -> Result<()> {
    let [first, second] = [1, 2].map(|number| format!("{az}{number}"));
    hosts.sixfold("node wait")?;
    hosts.stop(&first)?;
    hosts.stop(&second)?;
    hosts.wipe(&second)?;
    hosts.start(build, &second)?;
    hosts.wait_for("status", "it is rebuilt", |status| {
        let members =
            super::list(&status["groups"]).iter().flat_map(|g| super::list(&g["members"]));
        let mut own = members.filter(|member| member["node"] == *second);
        own.all(|member| member["state"] == "healthy")
            && hosts.metric(&second, "sixfold_node_hydrations_total").is_ok_and(|n| n > 0.0)
    })?;
    hosts.start(build, &first)
}

fn upgrade_zone(hosts: &mut Hosts, az: &str, ledger: &Ledger) -> Result<()> {
    let current = Build::current();
    let [control, db, router] = ["control", "db", "router"].map(|role| format!("{role}-{az}"));
    hosts.stop(&control)?;
    hosts.start(&current, &control)?;
    hosts.wait_for("status", "a control process leads", |_| true)?;
    hosts.sixfold("node wait")?;
    let (nodes, errors) = ([1, 2].map(|number| format!("{az}{number}")), ledger.errors());
    nodes.iter().try_for_each(|node| hosts.stop(node))?;
    ledger.wait_for_progress(100, PATIENCE)?;
    nodes.iter().try_for_each(|node| hosts.start(&current, node))?;
    hosts.sixfold("node wait")?;
    ensure!(ledger.errors() == errors, "a client noticed the nodes' restart\n{}", hosts.logs());
    for name in [&db, &router] {
        hosts.stop(name)?;
        hosts.start(&current, name)?;
    }
    hosts.wait_for_instance(&db, "replica")?;
    ledger.wait_for_progress(100, PATIENCE)
}

#[test]
#[ignore = "needs the release's binaries: make test-upgrade"]
fn with_release_a_deployment_is_upgraded_zone_by_zone_and_loses_nothing() -> Result<()> {
    Release::for_each_built(upgrade_from)
}

fn upgrade_from(release: Release) -> Result<()> {
    let (release, dir) = (release.build()?, scratch()?);
    let mut hosts = Hosts::new(&release, dir.path())?;
    hosts.start_database(&release)?;
    // The release compresses its log, and would have nothing to trim otherwise.
    let noise =
        "create table noise as select sha512(int4send(n)) from generate_series(1, 300000) n";
    connect_to(hosts.port("db-c"))?.batch_execute(noise)?;
    // The first log is gone, so a node that is rebuilt has to copy page files. From the next WAL
    // segment on it is kept as usual: a replica that is promoted reads its segment from the nodes.
    hosts.wait_for("status", "the nodes have trimmed their logs", |_| {
        let log = |node| hosts.metric(node, "sixfold_node_log_bytes");
        NODES.into_iter().all(|node| log(node).is_ok_and(|bytes| bytes < 10e6))
    })?;
    hosts.log_retain = "128MB";
    for node in NODES {
        hosts.stop(node)?;
        hosts.start(&release, node)?;
        hosts.sixfold("node wait")?;
    }
    connect_to(hosts.port("db-c"))?.batch_execute("select pg_switch_wal(); checkpoint")?;
    for name in ["control-b", "control-c", "db-a", "db-b", "router-a", "router-b", "router-c"] {
        hosts.start(&release, name)?;
    }
    hosts.wait_for_instance("db-a", "replica")?;
    hosts.wait_for_instance("db-b", "replica")?;
    Ledger::create(&mut connect_to(hosts.port("db-c"))?)?;
    let ledger = Ledger::follow(&ZONES.map(|az| hosts.port(&format!("router-{az}"))), 0, 3);
    ledger.wait_for_progress(100, PATIENCE)?;

    upgrade_zone(&mut hosts, "a", &ledger)?;
    rebuild(&mut hosts, &Build::current(), "a")?;
    // A failover in the middle of an upgrade may go either way.
    switch_to(&hosts, "db-c", "db-a", &ledger)?;
    // The release must take over a slot that the current build has written.
    let slot = "select pg_create_physical_replication_slot('upgrade', true)";
    connect_to(hosts.port("db-a"))?.batch_execute(slot)?;
    switch_to(&hosts, "db-a", "db-c", &ledger)?;

    upgrade_zone(&mut hosts, "b", &ledger)?;
    switch_to(&hosts, "db-c", "db-b", &ledger)?;
    rebuild(&mut hosts, &release, "c")?;

    hosts.cli = Build::current();
    upgrade_zone(&mut hosts, "c", &ledger)?;
    switch_to(&hosts, "db-b", "db-c", &ledger)?;

    let mut client = connect_to(hosts.port("db-c"))?;
    let commits = ledger.stop().verify(&mut client)?;
    super::data::amcheck(&mut client)?;
    hosts.sixfold("segment verify")?;
    println!("all {commits} acknowledged commits are there");
    Ok(())
}
