//! Three control processes over a real etcd of three members: any of them may die in the middle of anything.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use control::meta::{MetaStore, conformance};
use serde_json::Value;
use tests::cluster::{PATIENCE, free_port_pair, sixfold_binary, wait_for_exit};
use tests::deployment::CONTROLS;
use tests::{Deployment, Etcd, Instance, Ledger};

#[test]
fn etcd_is_a_store_with_a_member_down() -> Result<()> {
    if !tests::installed::program("etcd") {
        return Ok(());
    }
    let mut etcd = Etcd::start()?;
    // The one that is asked first.
    etcd.kill(0)?;
    etcd.wait_until_it_answers()?;
    conformance::check(&|| etcd.store("/conformance").expect("well-formed"));
    Ok(())
}

/// Nodes that hold group 0, and those that are to.
fn places(status: &Value) -> (Vec<&str>, Vec<&str>) {
    let names = |of: &str| {
        let members = status["groups"][0][of].as_array().into_iter().flatten();
        let mut names: Vec<&str> = members.filter_map(|member| member["node"].as_str()).collect();
        names.sort_unstable();
        names
    };
    (names("members"), names("joining"))
}

/// Waits until `condition` holds, looking often: a moment in the middle of something is to be met.
fn until(cluster: &Deployment, what: &str, condition: impl Fn() -> bool) -> Result<()> {
    let started = Instant::now();
    while !condition() {
        ensure!(started.elapsed() < PATIENCE, "waited in vain until {what}\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// The only volume as it is in the records; null when there is none.
fn volume(records: &dyn MetaStore) -> Value {
    let found = records.read("volumes/").map(|found| found.records).unwrap_or_default();
    let volume = found.values().next().and_then(|one| serde_json::from_str(&one.value).ok());
    volume.unwrap_or_default()
}

/// Its epoch; none when there is no volume.
fn epoch(records: &dyn MetaStore) -> Option<u64> {
    volume(records)["epoch"].as_u64()
}

/// Whether these instances are ready, the first of them as the writer.
fn are_ready(status: &Value, names: &[&str]) -> bool {
    let instances = status["instances"].as_array();
    let is = |(at, name): (usize, &&str)| {
        let role = if at == 0 { "writer" } else { "replica" };
        let mut all = instances.into_iter().flatten();
        all.any(|i| i["name"] == **name && i["role"] == role && i["state"] == "ready")
    };
    names.iter().enumerate().all(is)
}

/// Has a place go to `spare` by `sixfold node CHANGE`. The leader is struck in the middle of that, and another finishes
/// it. Returns who was struck.
fn lead_elsewhere_during(
    cluster: &mut Deployment,
    change @ [_, leaving]: [&str; 2],
    spare: &str,
    strike: impl Fn(&mut Deployment, &str) -> Result<()>,
) -> Result<&'static str> {
    cluster.signal(spare, libc::SIGSTOP)?;
    let mut command = cluster.command(&[&["node"], &change[..]].concat());
    let command =
        command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().context("start it")?;
    cluster.wait_until("the place is being filled", |status| places(status).1 == [spare])?;
    let leader = cluster.leader()?;
    strike(cluster, leader)?;
    cluster.signal(spare, libc::SIGCONT)?;
    cluster.wait_until("the place is the other's", |status| {
        let (members, joining) = places(status);
        members.contains(&spare) && !members.contains(&leaving) && joining.is_empty()
    })?;
    let done = command.wait_with_output()?;
    ensure!(done.status.success(), "{change:?}: {}", String::from_utf8_lossy(&done.stderr));
    ensure!(cluster.leader()? != leader, "{leader} still leads");
    Ok(leader)
}

#[cfg(feature = "suites")]
#[test]
fn what_a_leader_began_another_finishes_and_commits_need_none() -> Result<()> {
    if !tests::installed::program("etcd") {
        return Ok(());
    }
    let mut cluster = Deployment::start()?;
    let records = cluster.etcd.store("/sixfold")?;

    // Three of its six nodes do not answer, so the volume's creation is under way when the leader dies.
    let slow = ["b1", "b2", "c1"];
    slow.iter().try_for_each(|node| cluster.signal(node, libc::SIGSTOP))?;
    let create = ["volume", "create", "main"];
    let mut creation = cluster.command(&create);
    let creation =
        creation.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().context("create")?;
    until(&cluster, "the volume is recorded", || epoch(&*records).is_some())?;
    let first = cluster.leader()?;
    cluster.kill(first)?;
    slow.iter().try_for_each(|node| cluster.signal(node, libc::SIGCONT))?;
    let created = creation.wait_with_output()?;
    let said = String::from_utf8_lossy(&created.stderr);
    ensure!(created.status.success(), "{said}\n{}", cluster.logs());
    let second = cluster.leader()?;
    ensure!(second != first && records.read("volumes/")?.records.len() == 1);

    // The next one dies as soon as it has given out an epoch, together with a member of etcd.
    cluster.launch(first)?;
    let opening = {
        let control = cluster.control();
        std::thread::spawn(move || Instance::with_control(&control, "writer", "main", Vec::new()))
    };
    until(&cluster, "an epoch is given out", || epoch(&*records) > Some(0))?;
    cluster.kill(second)?;
    cluster.etcd.kill(1)?;
    let writer = opening.join().expect("no panic").with_context(|| cluster.logs())?;
    cluster.launch(second)?;
    Ledger::create(&mut writer.connect()?)?;
    let ledger = Ledger::start(writer.port(), 0, 4).paced();
    ledger.wait_for_progress(50, PATIENCE)?;

    // A place is being handed over when the leader stands still; it comes back when another leads.
    let status = cluster.wait_until("a writer works", |status| places(status).0.len() == 6)?;
    let (members, _) = places(&status);
    let (held, free): (Vec<_>, Vec<_>) =
        ["a1", "a2", "a3"].into_iter().partition(|node| members.contains(node));
    let stop = |cluster: &mut Deployment, leader: &str| cluster.signal(leader, libc::SIGSTOP);
    let third = lead_elsewhere_during(&mut cluster, ["drain", held[0]], free[0], stop)?;
    cluster.signal(third, libc::SIGCONT)?;

    // A node is lost for good, and the leader dies while what it held is rebuilt on a new one.
    cluster.launch("a4")?;
    cluster.wait_until("the new node is known", |status| {
        status["processes"].as_array().is_some_and(|all| all.iter().any(|one| one["name"] == "a4"))
    })?;
    cluster.kill(held[1])?;
    let fourth = lead_elsewhere_during(&mut cluster, ["replace", held[1]], "a4", Deployment::kill)?;
    cluster.launch(fourth)?;

    // Nobody leads and nothing could be changed: commits go on.
    CONTROLS.iter().try_for_each(|name| cluster.kill(name))?;
    cluster.etcd.kill(2)?;
    ledger.wait_for_progress(200, PATIENCE)?;
    CONTROLS.into_iter().try_for_each(|name| cluster.launch(name))?;
    until(&cluster, "a change is refused with the reason", || {
        let refused = cluster.try_sixfold(&["volume", "create", "other"]).expect("it runs");
        assert!(!refused.status.success(), "created without a quorum of etcd");
        String::from_utf8_lossy(&refused.stderr).contains("etcd does not answer")
    })?;
    ledger.wait_for_progress(50, PATIENCE)?;
    cluster.etcd.launch(1)?;
    cluster.etcd.launch(2)?;
    cluster
        .wait_until("the writer is heard", |status| status["instances"][0]["state"] == "ready")?;
    ensure!(records.read("volumes/")?.records.len() == 1, "what was refused was done");
    ensure!(ledger.errors() == 0, "{} errors", ledger.errors());
    ledger.stop().verify(&mut writer.connect()?)?;
    Ok(())
}

/// Has the leader die as soon as `condition` holds, and starts it again.
fn lose_the_leader(
    cluster: &mut Deployment,
    what: &str,
    condition: impl Fn() -> bool,
) -> Result<()> {
    until(cluster, what, condition)?;
    let leader = cluster.leader()?;
    cluster.kill(leader)?;
    cluster.launch(leader)
}

#[cfg(feature = "suites")]
#[test]
fn attachments_and_failovers_in_which_the_leader_dies_are_finished_by_another() -> Result<()> {
    if !tests::installed::program("etcd") {
        return Ok(());
    }
    let mut cluster = Deployment::start()?;
    let (records, control) = (cluster.etcd.store("/sixfold")?, cluster.control());
    let start = |name: &'static str| {
        let control = control.clone();
        std::thread::spawn(move || Instance::with_control(&control, name, "main", Vec::new()))
    };
    let mut writer = start("writer").join().expect("no panic")?;
    Ledger::create(&mut writer.connect()?)?;

    // It has a replica's word that it attaches, and nothing more.
    let attaching = start("one");
    let asked = registry::Client::new(&control);
    lose_the_leader(&mut cluster, "a replica attaches", || {
        let status = asked.status().map(|status| status.instances).unwrap_or_default();
        status.iter().any(|one| one.heartbeat.name == "one" && one.heartbeat.state != "ready")
    })?;
    let one = attaching.join().expect("no panic").with_context(|| cluster.logs())?;
    let two = start("two").join().expect("no panic").with_context(|| cluster.logs())?;
    cluster.wait_until("both follow", |status| are_ready(status, &["writer", "one", "two"]))?;
    let ports = [writer.port(), one.port(), two.port()];
    let ledger = Ledger::follow(&ports, 0, 4).paced();
    ledger.wait_for_progress(50, PATIENCE)?;

    // The writer has died, and whoever gave its successor an epoch does, too.
    let before = epoch(&*records);
    writer.kill();
    lose_the_leader(&mut cluster, "an epoch is given out", || epoch(&*records) > before)?;
    ledger.wait_for_progress(50, PATIENCE).with_context(|| cluster.logs())?;
    writer.launch()?;
    let next = volume(&*records)["writer"].as_str().context("a writer")?.to_owned();
    let other = if next == "one" { "two" } else { "one" };
    cluster
        .wait_until("the others follow", |status| are_ready(status, &[&next, other, "writer"]))?;

    // An operator's wish is only recorded when its leader dies.
    let switch = ["failover", "--target", "writer"];
    let switch = cluster.command(&switch).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    lose_the_leader(&mut cluster, "it is recorded", || !volume(&*records)["switch"].is_null())?;
    let switched = switch.wait_with_output()?;
    let said = String::from_utf8_lossy(&switched.stderr);
    ensure!(switched.status.success(), "{said}\n{}", cluster.logs());
    cluster
        .wait_until("it is as he wished", |status| are_ready(status, &["writer", "one", "two"]))?;
    ledger.wait_for_progress(50, PATIENCE)?;

    // Leader and writer die at once: nobody has decided anything.
    let leader = cluster.leader()?;
    cluster.kill(leader)?;
    writer.kill();
    ledger.wait_for_progress(50, PATIENCE).with_context(|| cluster.logs())?;
    ledger.stop().verify(&mut tests::ledger::connect(&ports)?)?;
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn records_of_another_cluster_are_refused_by_name_and_left_alone() -> Result<()> {
    if !tests::installed::program("etcd") {
        return Ok(());
    }
    let (etcd, dir) = (Etcd::start()?, tempfile::tempdir()?);
    let control = |home: &str, prefix: &str| -> Result<(Child, String)> {
        let address = format!("127.0.0.1:{}", free_port_pair()?);
        let child = Command::new(sixfold_binary())
            .args(["control", "--listen", &address, "--etcd", &etcd.endpoints()])
            .args(["--etcd-prefix", prefix, "--dir"])
            .arg(dir.path().join(home))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        Ok((child, address))
    };
    let mut clusters = Vec::new();
    for name in ["one", "two"] {
        let (mut child, address) = control(name, &format!("/{name}"))?;
        let (asked, started) = (registry::Client::new(&address), Instant::now());
        let found = loop {
            let found = asked.topology();
            if found.is_ok() || started.elapsed() > PATIENCE {
                break found;
            }
            std::thread::sleep(Duration::from_millis(50));
        };
        child.kill()?;
        child.wait()?;
        clusters.push(found?.cluster.to_string());
    }
    let records = etcd.store("/one")?;
    let before = records.read("meta/")?.records;
    let (mut child, _) = control("two", "/one")?;
    let ended = wait_for_exit(&mut child, PATIENCE);
    if ended.is_err() {
        child.kill()?;
    }
    let said = String::from_utf8_lossy(&child.wait_with_output()?.stderr).into_owned();
    ensure!(!ended?.success() && clusters.iter().all(|name| said.contains(name)), "{said}");
    ensure!(records.read("meta/")?.records == before, "it changed them");
    Ok(())
}
