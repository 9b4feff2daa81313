//! Faults that SQL injects, and how the sampled sessions show them.

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use serde_json::Value;
use tests::cluster::connect_to;
use tests::cluster::systemd::eventually;
use tests::following::{catch_up, port_of};
use tests::hard::{run, value};
use tests::{Cluster, Options};

use crate::functions::wait_for_rows;

/// What an instance of a local cluster serves at this path.
fn get(cluster: &Cluster, instance: &str, path: &str) -> Result<String> {
    let saved: Value =
        serde_json::from_slice(&std::fs::read(cluster.data_dir().join("dev.json"))?)?;
    let address = saved["http"][instance].as_str().context("the instance's address")?;
    Ok(crate::security::agent(None)
        .get(format!("http://{address}{path}"))
        .call()?
        .body_mut()
        .read_to_string()?)
}

/// Waits until the instance's history has this statement with this wait, and returns it.
pub fn wait_for_sample(cluster: &Cluster, instance: &str, text: &str, wait: &str) -> Result<Value> {
    eventually(|| sampled(cluster, instance, text, wait))
}

fn sampled(cluster: &Cluster, instance: &str, text: &str, wait: &str) -> Result<Value> {
    let report: Value = serde_json::from_str(&get(cluster, instance, "/insight")?)?;
    let mut all = report["statements"].as_array().into_iter().flatten();
    ensure!(
        all.any(|one| one["text"] == text && one["load"][wait].is_number()),
        "no {wait} in {}",
        report["statements"]
    );
    Ok(report)
}

/// Waits until each of these statements has been sampled, and checks that no value of any is in the history.
pub fn check_no_literals(cluster: &Cluster, wait: &str, texts: &[&str]) -> Result<()> {
    eventually(|| {
        let report = get(cluster, "writer", "/insight")?;
        if report.contains("secret") {
            return Ok(Err(anyhow::anyhow!("a literal is in the history: {report}")));
        }
        texts.iter().try_for_each(|text| sampled(cluster, "writer", text, wait).map(drop)).map(Ok)
    })?
}

/// Stands for a statement whose literals depend on the session's settings.
pub const UNREADABLE: &str = "(not shown: its literals could not be told apart)";

/// The statements wait for a lock until they have been sampled.
fn check_literals(cluster: &Cluster, writer: &mut Client) -> Result<()> {
    const OFF: &str = "set standard_conforming_strings = off";
    let cut = format!("'{}' as cut", "secret".repeat(200));
    let cases = [
        ("", "/* was: /* slow */ don't use */ 'secret' as nested", "? as nested"),
        (OFF, r"'it\'s', 'secret' as escaped", "? as escaped"),
        ("", "E'a'\n'\\' secret \\'' as continued", "? ? as continued"),
        ("", cut.as_str(), "?"),
        (OFF, r"'a\', secret, --'", ""),
    ];
    run(writer, "select pg_advisory_lock(1)")?;
    let (mut sessions, mut texts) = (Vec::new(), Vec::new());
    for (setting, values, kept) in cases {
        let (mut session, start) = (cluster.connect()?, "select pg_advisory_xact_lock");
        run(&mut session, setting)?;
        let statement = format!("{start}(1), {values}");
        sessions.push(std::thread::spawn(move || run(&mut session, &statement)));
        texts.push(if kept.is_empty() {
            UNREADABLE.to_owned()
        } else {
            format!("{start}(?), {kept}")
        });
    }
    check_no_literals(cluster, "Lock:advisory", &Vec::from_iter(texts.iter().map(String::as_str)))?;
    run(writer, "select pg_advisory_unlock(1)")?;
    sessions.into_iter().try_for_each(|session| session.join().ok().context("a panic")?)
}

/// `sixfold insight` names a blocker, and has the statement and the lock after they have ended.
fn check_command(cluster: &Cluster, writer: &mut Client) -> Result<()> {
    let blocker = value::<i32>(writer, "select pg_backend_pid()")?;
    run(writer, "select pg_advisory_lock(2)")?;
    let mut waiter = cluster.connect()?;
    let statement = "select pg_advisory_xact_lock(2) as \"odd\u{1b}[2J\"";
    let waiting = std::thread::spawn(move || run(&mut waiter, statement));
    eventually(|| {
        let shown: Value = serde_json::from_str(&cluster.sixfold(&["insight", "--json"])?)?;
        let lock = &shown["locks"][0];
        ensure!(lock["is_current"] == true && lock["holder"]["id"] == blocker, "{shown}");
        ensure!(lock["seconds"].as_f64() >= Some(2.0), "{shown}");
        Ok(())
    })?;
    run(writer, "select pg_advisory_unlock(2)")?;
    waiting.join().ok().context("a panic")??;
    let text = eventually(|| {
        let text = cluster.sixfold(&["insight", "main", "--since", "10m"])?;
        ensure!(text.contains("blocked at ") && !text.contains("blocked now"), "{text}");
        Ok(text)
    })?;
    ensure!(text.contains(&format!("blocker  session {blocker}, idle")), "{text}");
    let is_it = |line: &str| line.contains("Lock:advisory") && line.contains(r"odd\u{1b}[2J");
    ensure!(text.lines().any(is_it) && !text.contains('\u{1b}'), "{text:?}");

    let text = cluster.sixfold(&["insight", "--instance", "local-2"])?;
    ensure!(text.contains("instance local-2") && !text.contains("odd"), "{text}");
    let said = String::from_utf8(cluster.try_sixfold(&["insight", "--instance", "x"])?.stderr)?;
    ensure!(said.contains("has no instance `x`; it has local-1, local-2"), "{said}");
    Ok(())
}

fn check_refusals(writer: &mut Client) -> Result<()> {
    for (sql, reason) in [
        ("set local role rds_superuser; select aurora_inject_crash('node')", "permission denied"),
        ("select aurora_inject_crash('disk')", "instance, dispatcher or node"),
        ("select aurora_inject_disk_failure(100, 0, true, 121)", "1 to 120 seconds"),
        ("select aurora_inject_disk_failure(100, 6, false, 1)", "0 to 5"),
        ("select aurora_inject_disk_failure('NaN', 0, true, 1)", "invalid arguments"),
        ("select aurora_inject_disk_congestion(100, 0, true, 1, 9, 1)", "in this order"),
        ("select aurora_inject_replica_failure(100, 1, 'nobody')", "no such replica"),
        ("alter system set rds.log_retention_period = 1440", "rds.log_retention_period"),
    ] {
        let refusal = format!("{:?}", writer.batch_execute(sql).err().context(sql)?);
        ensure!(refusal.contains(reason), "{sql}: {refusal}");
    }
    Ok(())
}

fn check_replica_failure(cluster: &Cluster, writer: &mut Client) -> Result<()> {
    let mut replica = connect_to(port_of(cluster, "replica-1")?)?;
    run(&mut replica, "set sixfold.consistency = eventual")?;
    catch_up(writer, &mut replica)?;
    wait_for_rows(writer, "select count(cpu)::text from aurora_replica_status()", &["2"])?;
    run(writer, "select aurora_inject_replica_failure(100, 120, '')")?;
    wait_for_rows(&mut replica, "select pg_get_wal_replay_pause_state()", &["paused"])?;
    run(writer, "insert into t values (0)")?;
    ensure!(value::<i64>(&mut replica, "select count(*) from t")? == 0);
    run(writer, "select aurora_inject_replica_failure(100, 1, 'replica-1')")?;
    wait_for_rows(&mut replica, "select count(*)::text from t", &["1"])?;
    ensure!(replica.batch_execute("select aurora_inject_crash('instance')").is_err());
    run(writer, "select pg_sleep(0.2)").context("the replica has forwarded its crash")
}

#[test]
fn injected_faults_end_by_themselves_and_their_waits_stay_in_the_history() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "1", "--write-forwarding"]))?;
    let mut writer = cluster.connect()?;
    run(&mut writer, "create table t (n int)")?;
    ensure!(value::<i32>(&mut writer, "select nodes from aurora_show_volume_status()")? == 6);
    check_refusals(&mut writer)?;
    check_command(&cluster, &mut writer)?;
    check_literals(&cluster, &mut writer)?;
    check_replica_failure(&cluster, &mut writer)?;
    cluster.sixfold(&["replica", "remove", "local-2"])?;
    wait_for_rows(
        &mut writer,
        "select count(*)::text from pg_stat_activity where backend_type = 'client backend'",
        &["1"],
    )?;

    let commit = ("insert into t values (?)", "Storage:CommitQuorum");
    eventually(|| {
        run(
            &mut writer,
            "select aurora_inject_disk_failure(100, 0, true, 2); insert into t values (1)",
        )?;
        sampled(&cluster, "writer", commit.0, commit.1)
    })?;
    let metrics = get(&cluster, "writer", "/metrics")?;
    let line = metrics.lines().find(|line| {
        line.starts_with("sixfold_db_session_seconds_total") && line.contains(commit.1)
    });
    ensure!(line.is_some_and(|line| !line.ends_with(" 0")), "{metrics}");

    let rows = value::<i64>(&mut writer, "select count(*) from t")?;
    for kind in ["instance", "node"] {
        ensure!(writer.execute("select aurora_inject_crash($1)", &[&kind]).is_err());
        writer = eventually(|| {
            let mut writer = cluster.connect()?;
            ensure!(value::<i64>(&mut writer, "select count(*) from t")? == rows);
            Ok(writer)
        })?;
    }
    cluster.kill("local-1", "TERM")?;
    std::fs::remove_dir_all(cluster.data_dir().join("instances/writer/pgdata"))?;
    cluster.start("local-1")?;
    wait_for_sample(&cluster, "writer", commit.0, commit.1)?;

    // Nothing has read these tables into the new cache.
    let read = "select count(*) from sql_features, sql_implementation_info, sql_parts, sql_sizing";
    let slow = "set search_path = information_schema; select aurora_inject_disk_congestion(100, 0, true, 6, 900, 1000)";
    run(&mut cluster.connect_when_ready()?, &format!("{slow}; {read}"))?;
    wait_for_sample(&cluster, "writer", read, "Storage:Read").map(drop)
}
