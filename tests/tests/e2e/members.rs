//! Members replaced: lost, drained and given up, while PostgreSQL writes.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tests::cluster::PATIENCE;
use tests::tools::{amcheck, pgbench};
use tests::{Cluster, Ledger, Options};

/// A third node in each zone, and little patience with lost ones.
fn with_spares(replace_after: &str) -> Result<Cluster> {
    Cluster::up(Options::with(&["--spares", "--replace-after", replace_after]))
}

/// The members of every group by name, those that join behind a bar.
fn members(status: &Value) -> Vec<String> {
    let names = |group: &Value, field: &str| {
        let of = group[field].as_array().cloned().unwrap_or_default();
        let mut names: Vec<String> =
            of.iter().filter_map(|member| Some(member["node"].as_str()?.to_owned())).collect();
        names.sort();
        names.join(" ")
    };
    let groups = status["groups"].as_array().cloned().unwrap_or_default();
    let line = |group: &Value| match names(group, "joining").as_str() {
        "" => names(group, "members"),
        joining => format!("{} | {joining}", names(group, "members")),
    };
    groups.iter().map(line).collect()
}

/// Whether every group has these members, and nobody joins.
fn has(status: &Value, expected: &str) -> bool {
    members(status).iter().all(|line| line == expected)
}

fn node(cluster: &Cluster, name: &str) -> Result<Value> {
    let listed: Value = serde_json::from_str(&cluster.sixfold(&["node", "list", "--json"])?)?;
    let nodes = listed["nodes"].as_array().context("nodes are listed")?.clone();
    nodes.into_iter().find(|node| node["name"] == name).with_context(|| format!("no {name}"))
}

#[cfg(feature = "suites")]
#[test]
fn a_lost_node_is_rebuilt_on_another_of_its_zone_while_writing_goes_on() -> Result<()> {
    let cluster = with_spares("12")?;
    let engines = [
        ("postgresql", "15"),
        ("postgresql", "16"),
        ("postgresql", "17"),
        ("postgresql", "18"),
        ("mysql", "10.11"),
        ("mysql", "11.8"),
        ("mysql", "8.4"),
        ("mysql", "9.7"),
    ]
    .map(|(engine, version)| json!({ "engine": engine, "engine_version": version }));
    let listed = node(&cluster, "b1")?;
    ensure!(listed["engines"] == json!(engines), "{listed:#}");
    let mut client = cluster.connect()?;
    Ledger::create(&mut client)?;
    pgbench(&cluster, &["-i", "-q", "-s", tests::rounds("1", "2")])?;
    let ledger = Ledger::start(cluster.port(), 0, 4).paced();
    ledger.wait_for_progress(50, PATIENCE)?;
    cluster.kill("b1", "KILL")?;
    cluster.wait_until_whole("b3 has b1's place", |status| has(status, "a1 a2 b2 b3 c1 c2"))?;
    ledger.wait_for_progress(50, PATIENCE)?;
    ensure!(ledger.errors() == 0, "{} errors", ledger.errors());
    // What comes back under its name forgets what another holds now, and is of use again.
    cluster.start("b1")?;
    cluster.kill("b2", "KILL")?;
    cluster.wait_until_whole("b1 has b2's place", |status| has(status, "a1 a2 b1 b3 c1 c2"))?;
    let promises = ledger.stop();
    promises.verify(&mut cluster.connect()?)?;
    amcheck(&cluster)?;
    cluster.verify_volume().map(drop)
}

#[cfg(feature = "suites")]
#[test]
fn three_nodes_lost_for_good_are_replaced_and_writing_resumes_by_itself() -> Result<()> {
    let cluster = with_spares("12")?;
    Ledger::create(&mut cluster.connect()?)?;
    let ledger = Ledger::start(cluster.port(), 0, 4).paced();
    ledger.wait_for_progress(50, PATIENCE)?;
    for name in ["a1", "b1", "c1"] {
        cluster.kill(name, "KILL")?;
        cluster.wipe(name)?;
    }
    ledger.wait_for_progress(50, PATIENCE)?;
    ensure!(ledger.errors() == 0, "{} errors", ledger.errors());
    cluster.wait_until_whole("the third nodes have the places", |status| {
        has(status, "a2 a3 b2 b3 c2 c3")
    })?;
    let promises = ledger.stop();
    promises.verify(&mut cluster.connect()?)?;
    cluster.verify_volume().map(drop)
}

#[cfg(feature = "suites")]
#[test]
fn with_three_nodes_and_the_writer_lost_the_volume_opens_on_new_ones() -> Result<()> {
    let cluster = with_spares("12")?;
    Ledger::create(&mut cluster.connect()?)?;
    let ledger = Ledger::start(cluster.port(), 0, 4).paced();
    ledger.wait_for_progress(200, PATIENCE)?;
    for name in ["a1", "b1", "c1", "writer"] {
        cluster.kill(name, "KILL")?;
        cluster.wipe(name)?;
    }
    let promises = ledger.stop();
    cluster.start("writer")?;
    promises.verify(&mut cluster.connect_when_ready()?)?;
    cluster.wait_until_whole("the third nodes have the places", |status| {
        has(status, "a2 a3 b2 b3 c2 c3")
    })?;
    amcheck(&cluster)?;
    cluster.verify_volume().map(drop)
}

#[cfg(feature = "suites")]
#[test]
fn a_closed_volumes_copies_are_made_whole_though_four_disks_go_one_after_the_other() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replace-after", "3"]))?;
    Ledger::create(&mut cluster.connect()?)?;
    let ledger = Ledger::start(cluster.port(), 0, 4).paced();
    ledger.wait_for_progress(200, PATIENCE)?;
    let promises = ledger.stop();
    cluster.kill("writer", "TERM")?;
    for name in ["a1", "b1", "c1", "a2"] {
        cluster.kill(name, "KILL")?;
        cluster.wipe(name)?;
        cluster.start(name)?;
        cluster.sixfold(&["node", "wait"])?;
    }
    cluster.wipe("writer")?; // pages are to come from the rebuilt copies
    cluster.start("writer")?;
    promises.verify(&mut cluster.connect_when_ready()?)?;
    cluster.verify_volume().map(drop)
}

#[test]
fn a_node_is_drained_and_another_given_up_when_the_lost_one_is_back() -> Result<()> {
    let cluster = with_spares("600")?;
    Ledger::create(&mut cluster.connect()?)?;
    let ledger = Ledger::start(cluster.port(), 0, 4).paced();
    cluster.sixfold(&["node", "drain", "c2"])?;
    cluster.wait_until_whole("c3 has c2's place", |status| has(status, "a1 a2 b1 b2 c1 c3"))?;
    let drained = node(&cluster, "c2")?;
    ensure!(drained["duty"] == "draining" && drained["segments"] == 0, "{drained}");
    let refused = cluster.try_sixfold(&["node", "drain", "c1"])?;
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    ensure!(!refused.status.success() && said.contains("no other"), "{said}");
    // Its place is handed over as soon as that is said, without waiting for the silence to be long.
    cluster.kill("a1", "KILL")?;
    cluster.kill("a3", "STOP")?;
    let replacing = std::thread::scope(|scope| {
        let replacing = scope.spawn(|| cluster.try_sixfold(&["node", "replace", "a1"]));
        let joins = |status: &Value| members(status).iter().all(|line| line.ends_with("| a3"));
        cluster.wait_until("a3 joins", joins)?;
        cluster.start("a1")?;
        cluster.sixfold(&["node", "drain", "a1", "--cancel"])?;
        cluster
            .wait_until_whole("a1 keeps its place", |status| has(status, "a1 a2 b1 b2 c1 c3"))?;
        cluster.kill("a3", "CONT")?;
        replacing.join().map_err(|_| anyhow::anyhow!("the command's thread panicked"))?
    })?;
    ensure!(!replacing.status.success(), "replace says that somebody changed its mind");
    // Out of service and without segments, it need not answer.
    cluster.kill("c2", "KILL")?;
    cluster.sixfold(&["segment", "verify"])?;
    ensure!(ledger.errors() == 0, "{} errors", ledger.errors());
    let promises = ledger.stop();
    promises.verify(&mut cluster.connect()?)?;
    cluster.verify_volume().map(drop)
}
