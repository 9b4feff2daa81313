//! A replica's cache keeps its size while a query holds up replay (`compute` D30).

use std::path::Path;

use anyhow::{Context as _, Result};
use tests::cluster::connect_to;
use tests::following::{catch_up, instance, port_of};
use tests::hard::{run, same, value};
use tests::resident::disk_bytes;
use tests::{Cluster, Options};

#[test]
fn a_report_that_holds_up_replay_reads_more_than_the_cache() -> Result<()> {
    const ROWS: i64 = 3000;
    const COUNT: &str = "select (select count(*) from vacuumed) + (select count(*) from loaded)";
    let cluster = Cluster::up(Options::with(&[
        "--replicas=1",
        "--cache-size=4MB",
        "--set=shared_buffers=1MB",
        "--set=autovacuum=off",
        "--set=max_standby_streaming_delay=-1",
    ]))?;
    let (mut writer, port) = (cluster.connect()?, port_of(&cluster, "replica-1")?);
    let (mut report, mut other) = (connect_to(port)?, connect_to(port)?);
    for table in ["vacuumed", "loaded"] {
        let rows = format!("select repeat('x', 700) from generate_series(1, {ROWS})");
        run(&mut writer, &format!("create table {table} with (fillfactor = 10) as {rows}"))?;
    }
    run(&mut writer, "vacuum vacuumed; create table locked()")?;
    catch_up(&mut writer, &mut report)?;
    run(&mut report, "begin; select from locked")?;
    run(&mut writer, "drop table locked")?;
    let waits = "select exists(select from pg_locks where not granted)";
    let is_waiting = std::cell::RefCell::new(|| value(&mut other, waits).is_ok_and(|waits| waits));
    let status = cluster.wait_until("replay waits", |_| is_waiting.borrow_mut()())?;
    let replica = instance(&status, "replica-1").and_then(|replica| replica["data_dir"].as_str());
    let files = Path::new(replica.context("data_dir")?).join("base");
    // The restartpoint writes pages while the record is under way.
    run(&mut connect_to(port)?, "checkpoint")?;
    for _ in 0..2 {
        same("rows", &[value::<i64>(&mut report, COUNT)?], &[2 * ROWS])?;
        let is_small = |_: &_| disk_bytes(&files).is_ok_and(|bytes| bytes < 8 << 20);
        cluster.wait_until("the replica's cache is back at its size", is_small)?;
    }
    run(&mut report, "commit")?;
    catch_up(&mut writer, &mut report)
}
