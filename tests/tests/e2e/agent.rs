//! Clusters that a development cluster's agent runs, managed with `sixfold cluster` and checked with SQL.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::types::FromSqlOwned;
use postgres::{Client, NoTls};
use serde_json::Value;
use tests::cluster::{PATIENCE, signal};
use tests::{Cluster, Options};

/// User, password and database; none of them is a plain word.
const APP: [&str; 3] = ["App \"one\"", "it's; secret", "shop's"];
const TRUSTED: [&str; 3] = ["postgres", "", "postgres"];

/// Runs `sixfold cluster WORDS`, which waits for its effect.
fn run(dev: &Cluster, words: &str, more: &[&str]) -> Result<Value> {
    let words = ["cluster"].into_iter().chain(words.split(' ')).chain(more.iter().copied());
    Ok(serde_json::from_str(&dev.sixfold(&words.chain(["--json"]).collect::<Vec<_>>())?)?)
}

fn until(dev: &Cluster, name: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
    let begun = Instant::now();
    loop {
        let shown = run(dev, "show", &[name]);
        match shown {
            Ok(shown) if holds(&shown) => return Ok(shown),
            _ => ensure!(begun.elapsed() < PATIENCE, "{what}: {shown:#?}\n{}", dev.logs()),
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn all_available(shown: &Value) -> bool {
    let instances = shown["instances"].as_array().into_iter().flatten();
    instances.chain([shown]).all(|one| one["state"] == "available")
}

fn named<'a>(list: &'a Value, name: &str) -> Result<&'a Value> {
    let found = list.as_array().into_iter().flatten().find(|one| one["name"] == name);
    found.with_context(|| format!("no {name} in {list}"))
}

fn endpoint(shown: &Value, name: &str) -> Result<SocketAddr> {
    Ok(named(&shown["endpoints"], name)?["addresses"][0].as_str().context("an address")?.parse()?)
}

fn connect(address: SocketAddr, [user, password, database]: [&str; 3]) -> Result<Client> {
    let mut config = postgres::Config::new();
    config.hostaddr(address.ip()).port(address.port()).user(user).password(password);
    config.dbname(database).connect(NoTls).with_context(|| format!("connect to {address}"))
}

/// Asks until the answer is this one: replicas lag, and routers give up on a slow start.
fn expect<T: FromSqlOwned + PartialEq + std::fmt::Debug>(
    address: SocketAddr,
    login: [&str; 3],
    query: &str,
    expected: T,
) -> Result<()> {
    let begun = Instant::now();
    loop {
        let answer =
            connect(address, login).and_then(|mut it| Ok(it.query_one(query, &[])?.get::<_, T>(0)));
        if answer.as_ref().is_ok_and(|answer| *answer == expected) {
            return Ok(());
        }
        ensure!(begun.elapsed() < PATIENCE, "`{query}` at {address} gives {answer:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn password_file(dev: &Cluster, password: &str) -> Result<String> {
    let file = dev.data_dir().with_file_name("password");
    std::fs::write(&file, format!("{password}\n"))?;
    Ok(file.display().to_string())
}

/// Creates `shop` without an instance.
fn create_shop(dev: &Cluster) -> Result<Value> {
    let login =
        ["--user", APP[0], "--password-file", &password_file(dev, APP[1])?, "--database", APP[2]];
    let port = dev.writer_port().to_string();
    run(dev, "create shop --instances 0", &[&login[..], &["--port", &port]].concat())
}

#[test]
fn a_cluster_outlives_its_agent_and_the_control_plane_pauses_wakes_and_is_deleted() -> Result<()> {
    let dev = Cluster::up(Options::default())?;
    let main = run(&dev, "show main", &[])?;
    ensure!(endpoint(&main, "writer")?.port() == dev.writer_port(), "{main:#}");
    expect(endpoint(&main, "reader")?, TRUSTED, "select 1", 1)?;

    let shop = create_shop(&dev)?;
    let (writer, reader) = (endpoint(&shop, "writer")?, endpoint(&shop, "reader")?);
    ensure!(shop["state"] == "available" && writer.port() == reader.port() && writer != reader);
    run(&dev, "add-instance shop --no-wait", &[])?;
    for name in ["agent", "control"] {
        dev.kill(name, "KILL")?;
        dev.start(name)?;
    }
    until(&dev, "shop", "the instance is created", all_available)?;
    let mut session = connect(writer, APP)?;
    session.batch_execute("create table t as select 7 as n")?;
    let refused = connect(writer, [APP[0], "wrong", APP[2]]).err().context("let in")?;
    ensure!(format!("{refused:?}").contains("password authentication failed"), "{refused:?}");

    // The next agent adopts the instance and the router, so the session goes on.
    dev.kill("agent", "KILL")?;
    for (wrong, named) in [("work_mme=9MB", "unrecognized"), ("work_mem=plenty", "invalid value")] {
        let refusal = run(&dev, "modify shop --set", &[wrong]).err().context("it was accepted")?;
        ensure!(refusal.to_string().contains(named), "{refusal}");
    }
    run(&dev, "modify shop --set work_mem=9MB --no-wait", &[])?;
    dev.start("agent")?;
    expect(reader, APP, "show work_mem", "9MB".to_owned())?;
    session.batch_execute("insert into t values (8)")?;
    drop(session);

    run(&dev, "modify shop --auto-pause 3s", &[])?;
    until(&dev, "shop", "it pauses", |shown| shown["state"] == "paused")?;
    let direct = shop_instance(&dev)?;
    ensure!(std::net::TcpStream::connect(direct).is_err(), "a paused instance listens");
    expect(writer, APP, "select sum(n) from t", 15_i64)?;

    run(&dev, "delete shop --yes", &[])?;
    ensure!(!dev.sixfold(&["volume", "list"])?.contains("shop"), "the volume is left");
    ensure!(std::net::TcpStream::connect(direct).is_err(), "the instance is left");
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn main_is_an_ordinary_cluster_and_dev_up_changes_only_what_it_is_told() -> Result<()> {
    let mut dev = Cluster::up(Options::with(&["--replicas", "1"]))?;
    let main = run(&dev, "show main", &[])?;
    ensure!(all_available(&main), "ready too early: {main:#}");
    dev.sixfold(&["replica", "remove", "local-2"])?;
    let writer = endpoint(&main, "writer")?;
    dev.connect()?.batch_execute("create table t as select 7 as n")?;
    let main = run(&dev, "modify main --set work_mem=8MB", &[])?;
    ensure!(main["instances"][0]["pending_reboot"] == false, "{main:#}");
    expect(writer, TRUSTED, "show work_mem", "8MB".to_owned())?;

    // Only `dev kill` keeps an instance down.
    let daemon = dev.pid("writer")?;
    signal(daemon, libc::SIGKILL);
    dev.wait_until("it is restarted", |_| dev.pid("writer").is_ok_and(|pid| pid != daemon))?;
    until(&dev, "main", "it is back", all_available)?;

    dev.sixfold(&["replica", "add"])?;
    dev.sixfold(&["failover", "main"])?;
    run(&dev, "remove-instance main writer", &[])?;
    dev.down()?;
    let failed =
        dev.try_sixfold(&["dev", "up", "--set=work_mem=plenty", "--set=no_such_name=1"])?;
    let said = String::from_utf8_lossy(&failed.stderr);
    ensure!(!failed.status.success() && said.contains("does not keep"), "{said}");

    dev.move_to_other_ports()?;
    dev.forget_arguments();
    dev.resume()?;
    let main = until(&dev, "main", "it resumes", all_available)?;
    let instances = main["instances"].as_array().context("instances")?;
    ensure!(instances.len() == 1 && instances[0]["name"] == "local-2", "{main:#}");
    let reader = endpoint(&main, "reader")?;
    ensure!(reader.to_string() == format!("127.0.0.1:{}", dev.reader_port()), "{main:#}");
    expect(reader, TRUSTED, "select n || current_setting('work_mem') from t", "78MB".to_owned())?;
    crate::tour::check_agreement(|words| {
        Ok(serde_json::from_slice(&dev.try_sixfold(&[words, &["--json"]].concat())?.stdout)?)
    })
}

fn shop_instance(dev: &Cluster) -> Result<SocketAddr> {
    let shop = run(dev, "show shop", &[])?;
    Ok(named(&shop["instances"], "shop-1")?["address"].as_str().context("an address")?.parse()?)
}

#[cfg(feature = "suites")]
mod full {
    use super::*;

    const IS_REPLICA: &str = "select pg_is_in_recovery()";

    #[test]
    fn main_gets_a_replica_an_endpoint_and_parameters_and_is_rebooted_and_stopped() -> Result<()> {
        let mut dev = Cluster::up(Options::default())?;
        dev.connect()?.batch_execute("create table t as select 7 as n")?;
        run(&dev, "add-instance main more", &[])?;
        let main = run(&dev, "set-endpoint main reports --members more", &[])?;
        let (writer, reports) = (endpoint(&main, "writer")?, endpoint(&main, "reports")?);
        expect(reports, TRUSTED, "select n from t where pg_is_in_recovery()", 7)?;
        let shown = dev.sixfold(&["cluster", "show", "main"])?;
        ensure!(shown.contains("members: more") && !shown.contains("no members"), "{shown}");
        let words = "cluster set-endpoint main reports --exclude more --replicas-only";
        let shown = dev.sixfold(&Vec::from_iter(words.split(' ')))?;
        ensure!(shown.contains("warning: endpoint reports has no members"), "{shown}");
        run(&dev, "set-endpoint main reports --exclude more", &[])?;
        expect(reports, TRUSTED, IS_REPLICA, false)?;

        run(&dev, "modify main --set max_connections=77", &[])?;
        until(&dev, "main", "reboots are due", |it| {
            (0..2).all(|at| it["instances"][at]["pending_reboot"] == true)
        })?;
        let output = dev.try_sixfold(&["cluster", "reboot", "main", "writer", "--json"])?;
        let said = String::from_utf8(output.stderr)?;
        ensure!(output.status.success() && said.contains("also need a reboot: more."), "{said}");
        let main: Value = serde_json::from_slice(&output.stdout)?;
        ensure!(named(&main["instances"], "local-1")?["role"] == "writer", "{main:#}");
        expect(writer, TRUSTED, "show max_connections", "77".to_owned())?;

        run(&dev, "stop main", &[])?;
        ensure!(dev.pid("writer").is_err(), "the writer still runs");
        for words in [&["status"][..], &["failover"], &["dev", "start", "local-1"]] {
            let output = dev.try_sixfold(words)?;
            let said = String::from_utf8([output.stdout, output.stderr].concat())?;
            ensure!(said.contains("cluster main") && said.contains(" is stopped"), "{said}");
        }
        let main = run(&dev, "start main", &[])?;
        ensure!(all_available(&main) && main["instances"][0]["role"] == "writer", "{main:#}");

        // The released commands show in the model, and `dev up` resumes all of it.
        dev.sixfold(&["replica", "add"])?;
        until(&dev, "main", "it is listed", |it| named(&it["instances"], "local-2").is_ok())?;
        dev.sixfold(&["replica", "remove", "replica-1"])?;
        run(&dev, "stop main", &[])?;
        let control = registry::Client::new(&dev.control_address()?);
        control.mark_host("local", registry::HostMark::Drained, true)?;
        dev.down()?;
        dev.resume()?;
        until(&dev, "main", "it resumes", all_available)?;
        expect(endpoint(&main, "reader")?, TRUSTED, IS_REPLICA, true)?;
        run(&dev, "remove-instance main more", &[])?;
        dev.sixfold(&["cluster", "delete", "main", "--yes"])?;
        dev.down()?;
        dev.resume()?;
        expect(writer, TRUSTED, "select to_regclass('t') is null", true)?;
        Ok(())
    }

    #[test]
    fn a_cluster_survives_a_bad_parameter_a_lost_control_store_and_its_writers_removal()
    -> Result<()> {
        let dev = Cluster::up(Options::default())?;
        let writer = endpoint(&create_shop(&dev)?, "writer")?;
        run(&dev, "add-instance shop", &[])?;
        connect(writer, APP)?.batch_execute("create table t as select 7 as n")?;
        let words = ["cluster", "modify", "shop", "--set", "shared_preload_libraries=nowhere"];
        let output = dev.try_sixfold(&words)?;
        let said = String::from_utf8_lossy(&output.stderr);
        let warning = "warning: shared_preload_libraries: the library `nowhere` is not installed";
        ensure!(output.status.success() && said.contains(warning), "{said}");
        let failed = run(&dev, "reboot shop shop-1", &[]).err().context("it started")?;
        let said = failed.to_string();
        ensure!(said.split("\n--- ").next().is_some_and(|it| it.contains("nowhere")), "{said}");
        run(&dev, "modify shop --unset shared_preload_libraries", &[])?;
        until(&dev, "shop", "it recovers", all_available)?;

        run(&dev, "modify shop --password-file", &[&password_file(&dev, "new")?])?;
        let login = [APP[0], "new", APP[2]];
        connect(writer, login)?;
        dev.kill("control", "KILL")?;
        std::fs::remove_dir_all(dev.data_dir().join("control"))?;
        dev.sixfold(&["control", "recover"])?;
        dev.start("control")?;
        until(&dev, "shop", "the agent brings it back", all_available)?;
        expect(writer, login, "select n from t", 7)?;

        let shop = run(&dev, "add-instance shop", &[])?;
        ensure!(shop["instances"][0]["az"] != shop["instances"][1]["az"], "{shop:#}");
        run(&dev, "modify shop --set shared_preload_libraries=nowhere", &[])?;
        run(&dev, "reboot shop shop-2 --no-wait", &[])?;
        until(&dev, "shop", "the replica names the cause", |shown| {
            let replica = &shown["instances"][1];
            replica["state"] == "failed" && replica["problem"].to_string().contains("nowhere")
        })?;
        run(&dev, "modify shop --unset shared_preload_libraries", &[])?;
        until(&dev, "shop", "the replica recovers", all_available)?;
        run(&dev, "remove-instance shop shop-1", &[])?;
        expect(writer, login, "insert into t values (8) returning n", 8)
    }
}
