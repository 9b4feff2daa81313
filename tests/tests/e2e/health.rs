//! Health is observed: a node that cannot open its store, writes that have stopped, and `sixfold doctor`.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tests::cluster::{PATIENCE, sixfold_binary};
use tests::{Cluster, Options};

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn has(value: &Value, part: &str) -> bool {
    value.as_str().is_some_and(|text| text.contains(part))
}

/// Looks until the condition holds.
fn until(
    what: &str,
    look: impl Fn() -> Result<Value>,
    condition: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let begun = Instant::now();
    loop {
        match look() {
            Ok(seen) if condition(&seen) => return Ok(seen),
            last => ensure!(begun.elapsed() < PATIENCE, "not seen that {what}: {last:?}"),
        }
        std::thread::sleep(Duration::from_millis(250));
    }
}

/// The exit status and the JSON of a command.
fn run(cluster: &Cluster, words: &str) -> Result<(Option<i32>, Value)> {
    let words: Vec<&str> = words.split(' ').chain(["--json"]).collect();
    let output = cluster.try_sixfold(&words)?;
    let json = serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    Ok((output.status.code(), json))
}

fn main_is(cluster: &Cluster, state: &str) -> Result<Value> {
    let show = || Ok(run(cluster, "cluster show main")?.1);
    until(&format!("main is {state}"), show, |main| main["state"] == state)
}

/// `sixfold doctor` has this exit status, and a finding of this check with these words and a remedy.
fn doctor_says(cluster: &Cluster, status: i32, check: &str, words: &str) -> Result<()> {
    let (code, report) = run(cluster, "doctor")?;
    let is_it = |finding: &Value| {
        finding["check"] == check
            && has(&finding["message"], words)
            && finding["remedy"].is_string()
    };
    ensure!(code == Some(status) && list(&report["findings"]).iter().any(is_it), "{report:#}");
    Ok(())
}

/// What the console shows, which includes the answers of the RDS API's `Describe` actions.
fn overview(cluster: &Cluster) -> Result<Value> {
    let (_, settings) = run(cluster, "dev env")?;
    let server = settings["AWS_ENDPOINT_URL"].as_str().context("the API's address")?;
    let agent = crate::security::agent(None);
    let key =
        json!({"id": settings["AWS_ACCESS_KEY_ID"], "secret": settings["AWS_SECRET_ACCESS_KEY"]});
    let mut session = agent.post(format!("{server}/console/session")).send_json(key)?;
    let session: Value = session.body_mut().read_json()?;
    let token = format!("Bearer {}", session["token"].as_str().context("a token")?);
    let request = agent.get(format!("{server}/console/overview")).header("Authorization", token);
    Ok(request.call()?.body_mut().read_json()?)
}

/// Waits until the events about writes begin with these words, in this order.
fn events_are(cluster: &Cluster, expected: &[&str]) -> Result<Value> {
    let matches = |overview: &Value| {
        let messages =
            list(&overview["events"]).iter().filter_map(|event| event["Message"].as_str());
        let messages: Vec<_> = messages.filter(|message| message.starts_with("Writes")).collect();
        messages.len() == expected.len()
            && messages.iter().zip(expected).all(|(message, start)| message.starts_with(start))
    };
    until(&format!("the events are {expected:?}"), || overview(cluster), matches)
}

/// Starts a node that registers and then finds no room for its store.
fn fail_a_node(cluster: &Cluster) -> Result<()> {
    let mut node = Command::new(sixfold_binary());
    node.args(["node", "--name", "d1", "--az", "d", "--listen", "127.0.0.1:0", "--control"]);
    node.arg(cluster.control_address()?).args(["--log-file-size", "1000TB", "--dir"]);
    let output = node.arg(cluster.data_dir().join("d1")).output()?;
    ensure!(!output.status.success(), "{output:?}");
    Ok(())
}

const STOPPED: &str = "Writes have stopped: only 3 of 6 copies";
const RESUMED: &str = "Writes have resumed";

#[test]
fn stopped_writes_and_a_node_without_a_store_are_reported_everywhere() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--api", "on", "--backup", "off"]))?;
    main_is(&cluster, "available")?;
    let (_, report) = run(&cluster, "doctor")?;
    let is_fine = |finding: &Value| {
        // The machine's disk and the age of its servers are none of this test's business.
        ["backup", "disks"].iter().any(|check| finding["check"] == *check)
            || has(&finding["message"], "is newer than any release")
            || finding["level"] == "ok"
    };
    ensure!(list(&report["findings"]).iter().all(is_fine), "{report:#}");

    let lost = ["b2", "c1", "c2"];
    lost.iter().try_for_each(|node| cluster.kill(node, "KILL"))?;
    let main = main_is(&cluster, "stalled")?;
    ensure!(has(&main["problem"], "b2 down, c1 down, c2 down"), "{main:#}");
    ensure!(cluster.sixfold(&["cluster", "list"])?.contains("writes have stopped"));
    let shown = events_are(&cluster, &[STOPPED])?;
    for (resource, field) in [("clusters", "Status"), ("instances", "DBInstanceStatus")] {
        let described = &shown[resource][0];
        let why = &described["StatusInfos"][0]["Message"];
        ensure!(described[field] == "stalled" && has(why, "writes have stopped"), "{described:#}");
    }
    doctor_says(&cluster, 2, "quorum", "writes have stopped")?;

    run(&cluster, "cluster create other --no-wait")?;
    let show = || Ok(run(&cluster, "cluster show other")?.1);
    until("other says why it stays creating", show, |other| {
        other["state"] == "creating" && has(&other["waiting_for"], "cannot be created")
    })?;
    run(&cluster, "cluster delete other --yes --no-wait")?;

    // A new leader has heard from nobody yet, but knows what the last one had found.
    cluster.kill("control", "KILL")?;
    doctor_says(&cluster, 2, "quorum", "3 of 6 storage nodes are down")?;
    cluster.start("control")?;
    let first = until("it answers", || Ok(run(&cluster, "cluster show main")?.1), |_| true)?;
    ensure!(first["state"] == "stalled", "{first:#}");

    lost.iter().try_for_each(|node| cluster.start(node))?;
    cluster.sixfold(&["node", "wait"])?;
    main_is(&cluster, "available")?;
    events_are(&cluster, &[STOPPED, RESUMED])?;

    let failing = || {
        fail_a_node(&cluster)?;
        Ok(run(&cluster, "node list")?.1["nodes"][6].clone())
    };
    let node = until("d1 keeps failing", failing, |node| node["failed_starts"].as_u64() > Some(1))?;
    ensure!(node["state"] != "up" && has(&node["last_error"], "node d1"), "{node:#}");
    let waited = cluster.try_sixfold(&["node", "wait", "--timeout", "1s"])?;
    let said = String::from_utf8_lossy(&waited.stderr);
    ensure!(!waited.status.success() && said.contains("last error"), "{waited:?}");
    Ok(())
}

mod full {
    use super::*;

    #[test]
    fn a_failover_is_no_stall_but_a_size_limit_and_a_lost_writer_are() -> Result<()> {
        let cluster = Cluster::up(Options::with(&["--api", "on", "--replicas", "1"]))?;
        main_is(&cluster, "available")?;
        cluster.kill("writer", "KILL")?;
        let show = || Ok(run(&cluster, "cluster show main")?.1);
        let main = until("the replica writes", show, |main| {
            let replica = &main["instances"][1];
            main["state"] == "stalled"
                || replica["role"] == "writer" && replica["state"] == "available"
        })?;
        ensure!(main["state"] == "available", "{main:#}");

        cluster
            .connect_when_ready()?
            .batch_execute("create table t as select generate_series(1, 2000000)")?;
        cluster.sixfold(&["volume", "limit", "main", "64MB"])?;
        main_is(&cluster, "storage-full")?;
        let limit = "Writes that need more space have stopped";
        events_are(&cluster, &[limit])?;
        doctor_says(&cluster, 2, "quorum", "size limit")?;
        cluster.sixfold(&["volume", "limit", "main", "10GB"])?;
        events_are(&cluster, &[limit, RESUMED])?;

        let name = main["instances"][1]["process"].as_str().context("a name")?;
        cluster.kill(name, "KILL")?;
        ensure!(has(&main_is(&cluster, "stalled")?["problem"], "there is no writer"));
        let no_writer = "Writes have stopped: there is no writer";
        events_are(&cluster, &[limit, RESUMED, no_writer])?;
        cluster.start(name)?;
        main_is(&cluster, "available").map(drop)
    }
}
