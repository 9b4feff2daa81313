//! Commits whose client goes away, loses patience, or never hears the answer.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use postgres::error::Severity;
use postgres::{Client, NoTls};
use tests::cluster::{PATIENCE, connect_to, port_of};
use tests::tools::pg_bin;
use tests::waiting::wait_for_sessions;
use tests::{Cluster, Moments, Options};

/// What a session that flushes the log waits for: the quorum, or another one's flush.
const FLUSH: [&str; 2] = ["WALSync", "WALWrite"];

fn count(client: &mut Client) -> Result<i64> {
    Ok(client.query_one("select count(*) from seen", &[])?.get(0))
}

#[test]
fn a_commit_that_waits_for_the_quorum_is_seen_by_nobody_whatever_becomes_of_its_client()
-> Result<()> {
    let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
    let status = cluster.wait_until("the replica is ready", |status| {
        status["instances"][1]["state"] == "ready" && status["instances"][0]["state"] == "ready"
    })?;
    let instances = status["instances"].as_array().context("instances")?;
    let ports = instances.iter().map(|one| port_of(one["endpoint"].as_str().context("endpoint")?));
    let mut everywhere: Vec<_> = ports.map(|port| connect_to(port?)).collect::<Result<_>>()?;
    let port = cluster.port();
    let mut writer = connect_to(port)?;
    writer.batch_execute("create table seen(by text)")?;
    let began = Instant::now();
    while everywhere.iter_mut().any(|client| count(client).is_err()) {
        ensure!(began.elapsed() < PATIENCE, "the table is not everywhere");
    }

    let ends = ["cancelled", "late", "terminated", "patient"];
    let answers = cluster.without_quorum(|| {
        let mut child = psql(port, "insert into seen values ('killed')")?;
        let mut clients = ends.map(|_| connect_to(port)).into_iter().collect::<Result<Vec<_>>>()?;
        let cancel = clients[0].cancel_token();
        clients[1].batch_execute("set statement_timeout = '5s'")?;
        let backend: i32 = clients[2].query_one("select pg_backend_pid()", &[])?.get(0);
        let insert = |(end, mut client): (&'static str, Client)| {
            let sql = format!("insert into seen values ('{end}')");
            std::thread::spawn(move || client.batch_execute(&sql))
        };
        let waiting: Vec<_> = ends.into_iter().zip(clients).map(insert).collect();
        wait_for_sessions(&mut writer, 5, "insert into seen%", &FLUSH)?;
        child.kill()?;
        child.wait()?;
        cancel.cancel_query(NoTls)?;
        writer.query_one("select pg_terminate_backend($1)", &[&backend])?;
        // Longer than the one has patience.
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(6) {
            for client in &mut everywhere {
                ensure!(count(client)? == 0, "seen before it is durable");
            }
            ensure!(!waiting.iter().any(|one| one.is_finished()), "told before it is durable");
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(waiting)
    })?;
    for (end, answer) in ends.into_iter().zip(answers) {
        // Done, and so they are told; or the connection has ended, which tells nothing.
        let answer = answer.join().expect("no panic");
        let refused = answer.err().and_then(|error| error.as_db_error()?.parsed_severity());
        ensure!(refused != Some(Severity::Error), "{end}: refused, though it was done");
        ensure!(refused.is_none() || end == "terminated", "{end}: its connection has ended");
    }
    let began = Instant::now();
    for client in &mut everywhere {
        while count(client)? != 5 {
            ensure!(began.elapsed() < PATIENCE, "{} of 5 are there", count(client)?);
        }
    }
    Ok(())
}

/// Pays 5 under this key, whoever has tried before, as `docs/use/replicas.md` shows it.
fn payment(key: &str) -> String {
    let page = include_str!("../../../docs/use/replicas.md");
    let (_, after) = page.split_once("```sql\nwith").expect("the statement's beginning");
    let (statement, _) = after.split_once("```").expect("its end");
    format!("with{}", statement.replace("8f14e45f", key))
}

fn pay(client: &mut Client, key: &str) -> Result<(), postgres::Error> {
    client.batch_execute(&payment(key))
}

/// A client that runs one statement, and can be killed meanwhile.
fn psql(port: u16, statement: &str) -> Result<Child> {
    Command::new(pg_bin().join("psql"))
        .args(["-h", "127.0.0.1", "-U", "postgres", "-p", &port.to_string(), "-c", statement])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("run psql")
}

/// What was paid, and how often.
fn balance(client: &mut Client) -> Result<(i64, i64)> {
    let row = client
        .query_one("select balance::bigint, (select count(*) from payments) from accounts", &[])?;
    Ok((row.get(0), row.get(1)))
}

#[cfg(feature = "suites")]
#[test]
fn a_payment_whose_answer_was_lost_is_tried_again_and_not_made_twice() -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    let (port, mut direct) = (cluster.writer_port(), connect_to(cluster.port())?);
    direct.batch_execute(
        "create table payments(key text primary key, amount int);
         create table accounts(balance int); insert into accounts values (0)",
    )?;
    // The connection breaks after the commit was written, and before it is durable.
    cluster.without_quorum(|| {
        let mut paying = psql(port, &payment("first"))?;
        wait_for_sessions(&mut direct, 1, "with new%", &FLUSH)?;
        paying.kill()?;
        ensure!(!paying.wait()?.success(), "answered without a quorum");
        Ok(())
    })?;
    let began = Instant::now();
    while balance(&mut direct)? != (5, 1) {
        ensure!(began.elapsed() < PATIENCE, "the payment was not made: {:?}", balance(&mut direct));
    }
    pay(&mut cluster.connect_when_ready()?, "first")?;
    ensure!(balance(&mut direct)? == (5, 1), "paid twice");

    // At any moment, some before and some after the commit; the writer itself, in the end.
    let (over, mut moments) = (AtomicBool::new(false), Moments::default());
    let (paid, unanswered) = std::thread::scope(|scope| {
        let paying = scope.spawn(|| {
            let (mut paid, mut unanswered) = (1, 0);
            while !over.load(Ordering::SeqCst) {
                paid += 1;
                let key = format!("payment {paid}");
                let began = Instant::now();
                while connect_to(port).and_then(|mut c| Ok(pay(&mut c, &key)?)).is_err() {
                    assert!(began.elapsed() < PATIENCE, "{key} cannot be made");
                    unanswered += 1;
                    std::thread::sleep(Duration::from_millis(5));
                }
            }
            (paid, unanswered)
        });
        let disturbed = (0..100).try_for_each(|_| -> Result<()> {
            moments.pause(50);
            let others = "select pg_terminate_backend(pid) from pg_stat_activity
                          where backend_type = 'client backend' and pid <> pg_backend_pid()
                          and application_name = ''";
            Ok(direct.batch_execute(others)?)
        });
        let killed = cluster.kill("writer", "KILL").and_then(|()| cluster.start("writer"));
        let back = cluster.connect_when_ready();
        over.store(true, Ordering::SeqCst);
        let counts = paying.join().expect("no panic");
        disturbed.and(killed).and(back.map(drop)).map(|()| counts)
    })?;
    eprintln!("{paid} payments, {unanswered} attempts without an answer");
    ensure!(unanswered > 0, "every payment was answered at once");
    ensure!(balance(&mut cluster.connect()?)? == (5 * paid, paid), "not each once");
    Ok(())
}
