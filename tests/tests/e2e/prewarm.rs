//! A replica and a new writer fetch the writer's working set before anything asks for it.

use std::os::unix::fs::MetadataExt as _;

use anyhow::{Result, ensure};
use tests::cluster::connect_to;
use tests::hard::value;
use tests::metrics::metric;
use tests::resident::resident_bytes;
use tests::{Cluster, Options};

const ROWS: i64 = 12_000;
const REPLICA: &str = "replica-1";
const SETTINGS: [&str; 2] = ["--set", "autovacuum=off"];
const BUFFERED_BYTES: &str = "select count(*) * 8192 from pg_buffercache
    where pg_is_in_recovery() and relfilenode = pg_relation_filenode('hot')";

#[test]
fn a_replica_and_a_wiped_writer_fetch_the_working_set() -> Result<()> {
    fetches_the_working_set(Options::with(&SETTINGS))
}

#[cfg(feature = "suites")]
#[test]
fn the_working_set_is_fetched_on_postgresql_18() -> Result<()> {
    fetches_the_working_set(crate::versions::options(18, &SETTINGS)?)
}

fn fetches_the_working_set(mut options: Options) -> Result<()> {
    options.environment.push(("SIXFOLD_WORKING_SET_INTERVAL".to_owned(), "1s".to_owned()));
    let cluster = Cluster::up(options)?;
    let mut client = cluster.connect()?;
    let known = |instance: &str, name: &str| metric(&cluster, instance, name).unwrap_or(-1.0);
    client.batch_execute(&format!(
        "create table hot as select n, repeat('x', 900) as pad from generate_series(1, {ROWS}) n;
         create extension pg_buffercache; checkpoint"
    ))?;
    let path: String = value(&mut client, "select pg_relation_filepath('hot')")?;
    let bytes: i64 = value(&mut client, "select pg_relation_size('hot')")?;
    // A save is due only after a thirty-second of the set has come anew, so the table's end may be missing.
    let most = bytes as f64 * 0.8;
    let resident = |instance: &str| {
        let file = cluster.data_dir().join("instances").join(instance).join("pgdata").join(&path);
        std::fs::metadata(file).map_or(0.0, |file| file.blocks() as f64 * 512.0)
    };
    let cached = resident_bytes(&cluster)? as f64;
    cluster.wait_until("the working set is saved", |_| {
        cached - known("writer", "sixfold_working_set_blocks") * 8192.0 < bytes as f64 * 0.1
    })?;
    cluster.sixfold(&["replica", "add", REPLICA])?;
    cluster.wait_until("the replica is ready", |status| {
        let mut instances = status["instances"].as_array().into_iter().flatten();
        instances.any(|one| one["name"] == REPLICA && one["state"] == "ready")
    })?;
    cluster.wait_until("the replica has the table", |_| resident(REPLICA) > most)?;
    cluster.wait_until("its shared buffers have the table", |_| {
        connect_to(cluster.reader_port())
            .and_then(|mut reader| value::<i64>(&mut reader, BUFFERED_BYTES))
            .is_ok_and(|bytes| bytes as f64 > most)
    })?;
    // Replay keeps the fetched pages current.
    client.batch_execute("delete from hot where n % 2 = 0")?;

    cluster.kill("writer", "KILL")?;
    cluster.wipe("writer")?;
    let check_sum = || {
        let sum: i64 = value(&mut cluster.connect_when_ready()?, "select sum(n) from hot")?;
        ensure!(sum == ROWS * ROWS / 4, "the sum is {sum}");
        Ok(())
    };
    check_sum()?;
    cluster.wait_until("its prewarming is over", |_| {
        known(REPLICA, "sixfold_prewarm_pending_blocks") == 0.0
    })?;
    ensure!(known(REPLICA, "sixfold_prewarmed_blocks_total") * 8192.0 > most);

    cluster.kill(REPLICA, "KILL")?;
    cluster.wipe(REPLICA)?;
    cluster.start(REPLICA)?;
    cluster.wait_until("the wiped writer has the table", |_| resident(REPLICA) > most)?;
    check_sum()
}
