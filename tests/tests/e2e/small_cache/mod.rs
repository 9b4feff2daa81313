//! A cache much smaller than the database: right results, and local disk back within its bound.

mod reads;
mod reports;
pub mod transactions;

use anyhow::{Result, ensure};
use tests::metrics::writer_metric;
use tests::resident::wait_for_resident_below;
use tests::tools::{amcheck, check_pgbench_sums, pgbench};
use tests::{Cluster, Options, rounds};

#[test]
fn a_small_cache_gives_right_results_and_stays_small() -> Result<()> {
    const CACHE: u64 = 32 << 20;
    // What eviction leaves alone: visibility and free space maps, catalogs' small files.
    const SLACK: u64 = 8 << 20;
    // What a vacuum is at cannot be compared until it is through.
    let quiet = "autovacuum=off";
    let settings = ["--cache-size", "32MB", "--set", quiet, "--set", "shared_buffers=16MB"];
    let cluster = Cluster::up(Options::with(&settings))?;
    let (scale, updated) = rounds((4, 100_000), (8, 300_000));
    pgbench(&cluster, &["-i", "-q", "-s", &scale.to_string()])?;
    pgbench(&cluster, &["-c", "4", "-j", "2", "-T", rounds("4", "8")])?;
    check_pgbench_sums(&cluster)?;
    cluster.verify_volume()?;
    wait_for_resident_below(&cluster, CACHE + SLACK)?;

    let blocks = |what| writer_metric(&cluster, &format!("sixfold_cache_{what}_blocks"));
    let passed_on = || anyhow::Ok(blocks("demanded")? + blocks("prefetched")? - blocks("evicted")?);
    let before = passed_on()?;
    // The metrics lag, and blocks that were cached and not evicted count too, but only up to the cache's size.
    cluster.wait_until("scattered reads have bypassed the cache", |_| {
        pgbench(&cluster, &["-S", "-n", "-M", "prepared", "-c", "4", "-t", "2000"]).is_ok()
            && passed_on().is_ok_and(|now| (now - before) * 8192.0 > CACHE as f64)
    })?;

    let mut client = cluster.connect()?;
    client.batch_execute("create index by_filler on pgbench_accounts (abalance, aid)")?;
    client.batch_execute(
        "create table copy as select aid, bid, abalance, filler from pgbench_accounts",
    )?;
    let counts = client.query_one(
        "select (select count(*) from copy), (select count(*) from pgbench_accounts)",
        &[],
    )?;
    let accounts: i64 = scale * 100_000;
    ensure!(counts.get::<_, i64>(0) == accounts && counts.get::<_, i64>(1) == accounts);
    let probe: i64 = client
        .query_one("select count(*) from pgbench_accounts where aid between 5000 and 9000", &[])?
        .get(0);
    ensure!(probe == 4001, "an index scan found {probe} rows of 4001");

    // A transaction must see its own rows as it wrote them, through a cursor opened before.
    let mut transaction = client.transaction()?;
    transaction.batch_execute(&format!(
        "declare before cursor for select aid, abalance from pgbench_accounts where aid <= {updated};
         update pgbench_accounts set abalance = 1000000 + aid where aid <= {updated};
         declare after cursor for select aid, abalance from pgbench_accounts where aid <= {updated};
         update pgbench_accounts set abalance = -1 where aid <= 1000",
    ))?;
    let mut seen = 0;
    loop {
        let rows = transaction.query("fetch 10000 from after", &[])?;
        if rows.is_empty() {
            break;
        }
        for row in &rows {
            let (aid, balance): (i32, i32) = (row.get(0), row.get(1));
            ensure!(balance == 1_000_000 + aid, "the cursor sees {balance} for {aid}");
        }
        seen += rows.len();
    }
    ensure!(seen == updated, "the cursor saw {seen} rows");
    let old = transaction
        .query("fetch all from before", &[])?
        .iter()
        .filter(|row| row.get::<_, i32>(1) < 1_000_000 && row.get::<_, i32>(1) != -1)
        .count();
    ensure!(old >= updated - 1000, "the earlier cursor sees only {old} old rows");
    transaction.rollback()?;
    drop(client);
    check_pgbench_sums(&cluster)?;
    wait_for_resident_below(&cluster, CACHE + SLACK)?;
    amcheck(&cluster)?;
    cluster.verify_volume().map(drop)
}
