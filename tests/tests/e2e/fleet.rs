//! More than six nodes under a volume of many groups: the balancer, and the views that sum groups up.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::cluster::PATIENCE;
use tests::tools::{check_pgbench_sums, pgbench};
use tests::{Cluster, Ledger, Options};

const SPARES: [&str; 3] = ["a3", "b3", "c3"];

fn balance(cluster: &Cluster, options: &[&str]) -> Result<Value> {
    Ok(serde_json::from_str(
        &cluster.sixfold(&[&["node", "balance", "--json"], options].concat())?,
    )?)
}

/// The segments of each spare node.
fn on_spares(status: &Value) -> [usize; 3] {
    let groups = status["groups"].as_array().into_iter().flatten();
    let members = groups.flat_map(|group| group["members"].as_array().into_iter().flatten());
    SPARES.map(|spare| members.clone().filter(|member| member["node"] == spare).count())
}

#[test]
fn new_nodes_get_their_share_of_a_volume_once_the_balancer_runs() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--spares", "--group-size", "2MB"]))?;
    ensure!(balance(&cluster, &[])?["paused"] == false, "a new installation balances");
    balance(&cluster, &["--pause"])?;
    for spare in SPARES {
        cluster.sixfold(&["node", "drain", spare])?;
    }
    pgbench(&cluster, &["-i", "-q"])?;
    let mut client = cluster.connect()?;
    Ledger::create(&mut client)?;
    client.batch_execute("create table filler (body char(1000))")?;
    // In steps: groups this small fill faster than the next one is added.
    while cluster.status()?["groups"].as_array().context("groups")?.len() <= 10 {
        client.batch_execute("insert into filler select 'x' from generate_series(1, 2000)")?;
    }
    for spare in SPARES {
        cluster.sixfold(&["node", "drain", spare, "--cancel"])?;
    }
    let is_planned = |plan: Value| plan["planned"].as_array().is_some_and(|all| all.len() >= 6);
    let status = cluster
        .wait_until("moves are planned", |_| balance(&cluster, &[]).is_ok_and(is_planned))?;
    let groups = status["groups"].as_array().context("groups")?.len();
    ensure!(groups > 10 && on_spares(&status).iter().all(|held| *held <= 1), "{status:#}");
    let shown = cluster.sixfold(&["node", "balance"])?;
    ensure!(shown.contains("paused") && shown.contains("spread  planned"), "{shown}");

    let ledger = Ledger::start(cluster.port(), 0, 2).paced();
    balance(&cluster, &["--resume"])?;
    cluster.wait_until("the new nodes have their share", |status| {
        on_spares(status).iter().all(|held| *held >= groups / 2)
    })?;
    ledger.wait_for_progress(50, PATIENCE)?;
    ensure!(ledger.errors() == 0, "{} errors", ledger.errors());
    let promises = ledger.stop();

    // What has moved is enough: with two of each group's old members gone, a new writer opens the volume.
    cluster.sixfold(&["node", "wait"])?;
    for name in ["a1", "b1", "writer"] {
        cluster.kill(name, "KILL")?;
    }
    cluster.wipe("writer")?;
    cluster.start("writer")?;
    promises.verify(&mut cluster.connect_when_ready()?)?;
    check_pgbench_sums(&cluster)?;

    let is_held = |shown: String| shown.contains("groups with a copy on a1, b1 wait");
    cluster.wait_until("the balancer says what it waits for", |_| {
        cluster.sixfold(&["node", "balance"]).is_ok_and(is_held)
    })?;
    ensure!(balance(&cluster, &[])?["nodes"][0]["state"] != "up", "a1 is down");
    let summary = cluster.sixfold(&["status", "--detail"])?;
    ensure!(summary.lines().count() < 60 && summary.contains(" 4 healthy copies: "), "{summary}");
    let page: Value =
        serde_json::from_str(&cluster.sixfold(&["status", "--groups=3-4", "--json"])?)?;
    ensure!(page["groups"][1]["id"] == 4 && page["groups"][2].is_null(), "{page:#}");
    let limited = cluster.try_sixfold(&["volume", "limit", "main", "1TB"])?;
    let warning = String::from_utf8(limited.stderr)?;
    ensure!(limited.status.success() && warning.contains("stops growing at 32"), "{warning}");
    let listed = cluster.sixfold(&["volume", "show", "main", "--groups", "3"])?;
    ensure!(listed.lines().filter(|line| line.starts_with("3 ")).count() == 6, "{listed}");
    Ok(())
}

/// A replica then asks the nodes which groups have log, instead of asking each group.
#[test]
fn a_replica_of_many_groups_attaches_and_takes_over() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--group-size", "1MB"]))?;
    let mut client = cluster.connect()?;
    Ledger::create(&mut client)?;
    client.batch_execute("create table filler (body char(1000))")?;
    let mut rows = 0;
    while cluster.status()?["groups"].as_array().context("groups")?.len() <= 64 {
        for _ in 0..8 {
            rows += client
                .execute("insert into filler select 'x' from generate_series(1, 500)", &[])?;
        }
    }
    let ledger = Ledger::start(cluster.writer_port(), 0, 2).paced();
    cluster.sixfold(&["replica", "add", "replica-1"])?;
    ledger.wait_for_progress(50, PATIENCE)?;
    cluster.kill("writer", "KILL")?;
    cluster.wait_until("the replica has taken over", |status| {
        let mut instances = status["instances"].as_array().into_iter().flatten();
        instances.any(|one| {
            one["name"] == "replica-1" && one["role"] == "writer" && one["state"] == "ready"
        })
    })?;
    ledger.wait_for_progress(50, PATIENCE)?;
    let (promises, mut client) = (ledger.stop(), cluster.connect_when_ready()?);
    promises.verify(&mut client)?;
    let found: i64 = client.query_one("select count(*) from filler", &[])?.get(0);
    ensure!(u64::try_from(found)? == rows, "{found} of {rows} rows");
    Ok(())
}
