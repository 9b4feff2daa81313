//! The pace of bulk writes, from the nodes to the server.

use anyhow::{Context as _, Result, ensure};
use tests::hard::value;
use tests::metrics::metric;
use tests::{Cluster, Instance, Ledger, Options};

#[test]
fn a_load_is_paced_while_another_volume_commits_and_not_afterwards() -> Result<()> {
    paces_a_load(Options::default())
}

#[test]
fn a_load_is_paced_on_postgresql_18() -> Result<()> {
    paces_a_load(crate::versions::options(18, &[])?)
}

fn paces_a_load(options: Options) -> Result<()> {
    let cluster = Cluster::up(options)?;
    let other = Instance::start(&cluster, "other-1", "other")?;
    let mut client = cluster.connect()?;
    let data: String = value(&mut client, "show data_directory")?;
    let dir = data.strip_suffix("/pgdata").context("the data directory's name")?;
    let board = seam::Board::open(&seam::Instance::new(dir.as_bytes(), None).context("its path")?)?;
    client.batch_execute("create table loaded (body text)")?;
    Ledger::create(&mut other.connect()?)?;
    let ledger = Ledger::start(other.port(), 0, 2).paced();

    let load = "insert into loaded select repeat(md5(n::text), 30) from generate_series(1, 4000) n";
    let mut rows = 0;
    while board.bulk_pace().busy_until() == 0 {
        ensure!(rows < 400_000, "the load has never taken a turn");
        rows += client.execute(load, &[])?;
    }
    let paced = |node| metric(&cluster, node, "sixfold_node_paced_acks_total");
    ensure!(
        ["a1", "a2", "b1", "b2", "c1", "c2"].into_iter().map(paced).sum::<Result<f64>>()? > 0.0
    );
    ledger.stop().verify(&mut other.connect()?)?;
    cluster.wait_until("the limit is lifted", |_| !board.bulk_pace().is_limited())?;
    ensure!(value::<i64>(&mut client, "select count(*) from loaded")? == i64::try_from(rows)?);
    Ok(())
}
