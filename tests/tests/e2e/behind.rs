//! Nodes and replicas that have missed something when the writer changes: nothing is lost by it, and nothing old is
//! shown once they have caught up.

use std::time::Duration;

use anyhow::{Result, ensure};
use postgres::Client;
use tests::cluster::{PATIENCE, connect_to};
use tests::following::{catch_up, instance, port_of};
use tests::{Cluster, Ledger, Options, ledger};

#[test]
fn the_only_replica_takes_over_with_everything_though_it_and_each_node_missed_some_of_it()
-> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
    Ledger::create(&mut cluster.connect()?)?;
    let ports = [cluster.port(), port_of(&cluster, "replica-1")?];
    let ledger = Ledger::follow(&ports, 0, 4).paced();
    ledger.wait_for_progress(50, PATIENCE)?;
    cluster.kill("replica-1", "STOP")?;
    // One after the other, the next before the last one has filled up. Those that were away last are there in the
    // end, those that have most are not.
    for node in ["a1", "b1", "c1", "a2", "b2", "c2"] {
        cluster.kill(node, "KILL")?;
        ledger.wait_for_progress(50, PATIENCE)?;
        cluster.start(node)?;
    }
    cluster.kill("writer", "KILL")?;
    ["a1", "b1"].iter().try_for_each(|node| cluster.kill(node, "KILL"))?;
    cluster.kill("replica-1", "CONT")?;
    ledger.wait_for_progress(50, PATIENCE)?;
    let checked = ledger.stop().verify(&mut ledger::connect(&ports)?)?;
    ensure!(checked > 350, "only {checked} were acknowledged");
    ["a1", "b1"].iter().try_for_each(|node| cluster.start(node))?;
    cluster.verify_volume().map(drop)
}

/// What a session sees of the tables, by the heap and by the index.
fn seen(client: &mut Client) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for by_heap in ["on", "off"] {
        client.batch_execute(&format!(
            "set enable_seqscan = {by_heap}; set enable_bitmapscan = off"
        ))?;
        for table in ["kept", "emptied"] {
            let sql = format!(
                "select count(*)::text || md5(string_agg(n || ' ' || v || t, ',' order by n))
                 from {table} where n > 0"
            );
            found.push(client.query_one(&sql, &[])?.get(0));
            let only_index = format!("select count(*)::text from {table} where n > 0");
            found.push(client.query_one(&only_index, &[])?.get(0));
        }
    }
    Ok(found)
}

/// Changes every page of the tables, and has other rows where others were.
fn change(client: &mut Client) -> Result<()> {
    Ok(client.batch_execute(
        "update kept set v = v + 1, t = repeat(chr(65 + v % 26), 100 + n % 50);
         delete from kept where n % 7 = 3;
         truncate emptied;
         insert into emptied select n, 5, 'new' from generate_series(1, 3000) n",
    )?)
}

/// Has a replica stand still where it is.
fn pause(replica: &mut Client) -> Result<()> {
    replica.batch_execute("select pg_wal_replay_pause()")?;
    let paused = "select pg_get_wal_replay_pause_state() = 'paused'";
    while !replica.query_one(paused, &[])?.get::<_, bool>(0) {
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

#[test]
fn a_replica_that_lags_through_failovers_shows_nothing_old_when_it_has_caught_up() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "2", "--cache-size", "64MB"]))?;
    let (next, lags) = (port_of(&cluster, "replica-1")?, port_of(&cluster, "replica-2")?);
    let mut writer = connect_to(cluster.port())?;
    for table in ["kept", "emptied"] {
        writer.batch_execute(&format!(
            "create table {table}(n int primary key, v int, t text) with (fillfactor = 60);
             insert into {table} select n, 1, repeat('x', 100) from generate_series(1, 10000) n"
        ))?;
    }
    writer.batch_execute("vacuum")?;
    let mut replica = connect_to(lags)?;
    catch_up(&mut writer, &mut replica)?;
    let before = seen(&mut replica)?; // all of it is in its cache now
    pause(&mut replica)?;
    change(&mut writer)?;
    writer.batch_execute("vacuum")?;
    cluster.kill("writer", "KILL")?;
    let mut writer = successor(&cluster, next)?;
    change(&mut writer)?;
    ensure!(seen(&mut replica)? == before, "a replica that stands still shows something else");
    replica.batch_execute("select pg_wal_replay_resume()")?;
    catch_up(&mut writer, &mut replica)?;
    let now = seen(&mut writer)?;
    ensure!(now != before && seen(&mut replica)? == now, "something old is shown");

    // Once more, and started again: what it had is of an epoch that is over.
    pause(&mut replica)?;
    cluster.start("writer")?;
    cluster.wait_until("the old writer follows", |status| {
        instance(status, "writer").is_some_and(|i| i["role"] == "replica" && i["state"] == "ready")
    })?;
    cluster.sixfold(&["failover", "--target", "writer"])?;
    let mut writer = successor(&cluster, cluster.port())?;
    change(&mut writer)?;
    cluster.kill("replica-2", "KILL")?;
    cluster.start("replica-2")?;
    let mut replica = connect_to(port_of(&cluster, "replica-2")?)?;
    catch_up(&mut writer, &mut replica)?;
    ensure!(seen(&mut replica)? == seen(&mut writer)?, "something old is shown after a restart");
    Ok(())
}

/// A session on the server at this port, once it writes.
fn successor(cluster: &Cluster, port: u16) -> Result<Client> {
    let address = format!("127.0.0.1:{port}");
    cluster.wait_until("the next one writes", |status| {
        let all = status["instances"].as_array();
        all.into_iter()
            .flatten()
            .any(|i| i["endpoint"] == *address && i["role"] == "writer" && i["state"] == "ready")
    })?;
    connect_to(port)
}
