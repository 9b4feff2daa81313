//! The extended protocol, copies and cancel requests, compared with a direct session where that is possible.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};

use anyhow::{Result, ensure};
use pgwire::frames::message;
use postgres::NoTls;
use postgres::error::SqlState;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;

use crate::Case;
use crate::fixture::{Fixture, program, run, script, value, wait_until};
use crate::raw::{Raw, execute, parse, query, sync};

pub const CASES: &[Case] = &[
    ("random pipelines get a direct session's replies", random_pipelines),
    ("copies and long messages", copies_and_long_messages),
    ("cancel requests", cancel_requests),
    ("a lost commit reply", a_lost_commit_reply),
    ("bad messages", bad_messages),
    ("replication stays on the replica", replication),
];

const STATEMENTS: &[&str] = &[
    "select 1",
    "select count(*) from t",
    "select count(*) from t",
    "insert into t values (1)",
    "select public.bump()",
    "select 1 / (count(*) - count(*)) from t",
    "select missing from t",
    "",
    "begin",
    "commit",
    "rollback",
    "set my.value = 'one'",
    "set my.value = 'two'",
    "select coalesce(current_setting('my.value', true), '')",
    "deallocate a",
    "deallocate all",
];

/// One request, in words and in bytes.
fn request() -> impl Strategy<Value = (String, Vec<u8>)> {
    let (name, sql) =
        (|| prop::sample::select(&["", "a", "b"][..]), || prop::sample::select(STATEMENTS));
    let step = prop_oneof![
        3 => (name(), sql()).prop_map(|(name, sql)| (format!("parse {name} <{sql}>"), parse(name, sql))),
        4 => name().prop_map(|name| (format!("execute {name}"), execute(name))),
        3 => sql().prop_map(|sql| (format!("run <{sql}>"), [parse("", sql), execute("")].concat())),
        2 => name().prop_map(|name| (format!("close {name}"), message(b'C', &[b"S", name.as_bytes(), b"\0"]))),
    ];
    let extended = prop::collection::vec(step, 0..4).prop_map(|steps| {
        let (words, bytes): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
        (words.join(", "), [bytes.concat(), sync()].concat())
    });
    prop_oneof![3 => extended, 1 => sql().prop_map(|sql| (format!("query <{sql}>"), query(sql)))]
}

fn random_pipelines(fixture: &Fixture) -> Result<()> {
    let make =
        "create schema direct create table t (n int); create schema proxied create table t (n int)";
    fixture.primary()?.batch_execute(make)?;
    fixture.catch_up()?;
    let mut direct = Raw::connect(fixture.primary_port(), "direct")?;
    let mut proxied = Raw::connect(fixture.port, "proxied")?;
    let (mut runner, mut history) = (TestRunner::deterministic(), Vec::new());
    let rounds = if std::env::var_os("SIXFOLD_TEST_FULL").is_some() { 20_000 } else { 600 };
    for _ in 0..rounds {
        let pipeline =
            prop::collection::vec(request(), 1..4).new_tree(&mut runner).expect("a value");
        let (words, bytes): (Vec<_>, Vec<_>) = pipeline.current().into_iter().unzip();
        let wanted = direct.exchange(&bytes.concat(), b'Z', bytes.len())?;
        let got = proxied
            .exchange(&bytes.concat(), b'Z', bytes.len())
            .unwrap_or_else(|error| error.to_string());
        history.push(format!("{words:?}\n  {wanted}"));
        ensure!(
            got == wanted,
            "{}\nbut got\n  {got}",
            history[history.len().saturating_sub(8)..].join("\n")
        );
    }
    Ok(())
}

fn copies_and_long_messages(fixture: &Fixture) -> Result<()> {
    let mut client = fixture.client()?;
    let mut copy = client.copy_in("copy t from stdin")?;
    (0..3000).try_for_each(|_| copy.write_all("7\n".repeat(10).as_bytes()))?;
    ensure!(copy.finish()? == 30_000);
    let mut rows = String::new();
    client
        .copy_out("copy (select n, pg_is_in_recovery() from t) to stdout")?
        .read_to_string(&mut rows)?;
    ensure!(rows == "7\tt\n".repeat(30_000));
    let long = "x".repeat(3 << 20);
    ensure!(client.query_one("select $1::text", &[&long])?.get::<_, &str>(0) == long);
    ensure!(value(&mut client, "select repeat('x', 3 << 20)")? == long);

    let (data, done) = (|text: &[u8]| message(b'd', &[text]), message(b'c', &[]));
    let extended = [parse("", "copy t from stdin"), execute(""), sync()].concat();
    let (simple, flush) = (query("copy t from stdin"), message(b'H', &[]));
    let mut sessions =
        [Raw::connect(fixture.primary_port(), "public")?, Raw::connect(fixture.port, "public")?];
    for (bytes, until) in [
        ([simple.clone(), data(b"1\n"), done.clone()].concat(), b'Z'),
        ([simple, data(b"bad\n"), data(b"1\n"), done.clone()].concat(), b'Z'),
        ([extended.clone(), data(b"1\n"), sync(), done, sync()].concat(), b'Z'),
        (extended, b'G'),
        ([message(b'f', &[b"no\0"]), sync()].concat(), b'Z'),
        // A reply is wanted before the request has ended.
        ([parse("early", "select 1"), message(b'D', &[b"Searly\0"]), flush].concat(), b'T'),
        (
            [parse("", "insert into t values (1)"), execute(""), execute("early"), sync()].concat(),
            b'Z',
        ),
        ([execute("early"), sync()].concat(), b'Z'),
    ] {
        let [wanted, got] = sessions.each_mut().map(|session| session.exchange(&bytes, until, 1));
        let (wanted, got) = (wanted?, got?);
        ensure!(got == wanted, "got {got}, not {wanted}");
    }
    Ok(())
}

fn cancel_requests(fixture: &Fixture) -> Result<()> {
    // Without a writer at login, the first write waits for one.
    let writer = fixture.world().writer.take();
    let mut client = fixture.client()?;
    let mut cancel = |sql: &str| {
        let token = client.cancel_token();
        std::thread::scope(|scope| {
            let statement = scope.spawn(|| client.batch_execute(sql));
            wait_until("the statement ends", || {
                std::thread::sleep(std::time::Duration::from_millis(100));
                Ok(statement.is_finished() || token.cancel_query(NoTls).is_err())
            })?;
            let error = statement.join().expect("no panic").err();
            let code = error.as_ref().and_then(postgres::Error::code);
            ensure!(code == Some(&SqlState::QUERY_CANCELED), "{sql}: {error:?}");
            Ok(())
        })
    };
    cancel("select pg_sleep(1000)")?;
    cancel("insert into t values (1)")?;
    fixture.world().writer = writer;
    cancel("insert into t select 1 from pg_sleep(1000)")?;
    fixture.pause_replay()?;
    fixture.primary()?.batch_execute("insert into t values (1)")?;
    let mut client =
        crate::fixture::connect(fixture.port, "options='-c sixfold.consistency=global'")?;
    let token = client.cancel_token();
    let waiting =
        std::thread::spawn(move || script(&mut client, &[("select count(*) from t", "!57014")]));
    wait_until("the wait for replay ends", || {
        std::thread::sleep(std::time::Duration::from_millis(100));
        Ok(waiting.is_finished() || token.cancel_query(NoTls).is_err())
    })?;
    waiting.join().expect("no panic")
}

fn a_lost_commit_reply(fixture: &Fixture) -> Result<()> {
    let (listener, primary) = (TcpListener::bind("127.0.0.1:0")?, fixture.primary_port());
    fixture.world().writer = Some(listener.local_addr()?.port());
    // Passes bytes on, and closes the connection in place of the reply to an insert.
    std::thread::spawn(move || -> std::io::Result<()> {
        let (mut near, mut far) =
            (listener.accept()?.0, TcpStream::connect(("127.0.0.1", primary))?);
        let (mut from, mut to) = (near.try_clone()?, far.try_clone()?);
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        let mut buffer = [0; 8192];
        while let count @ 1.. = far.read(&mut buffer)? {
            if buffer[..count].windows(6).any(|word| word == b"INSERT") {
                break;
            }
            near.write_all(&buffer[..count])?;
        }
        near.shutdown(Shutdown::Both)
    });
    let got = Raw::connect(fixture.port, "public")?.exchange(
        &query("insert into t values (1)"),
        b'Z',
        1,
    )?;
    ensure!(got == "E(08007)", "{got}");
    script(&mut fixture.primary()?, &[("select count(*) from t", "1")])
}

fn bad_messages(fixture: &Fixture) -> Result<()> {
    for bytes in [&b"Q\0\0\0\x03"[..], b"Q\x7f\xff\xff\xff", b"?\0\0\0\x04S\0\0\0\x04"] {
        let got = Raw::connect(fixture.port, "public")?.exchange(bytes, b'Z', 1)?;
        ensure!(got == "E(08P01)", "{bytes:?}: {got}");
    }
    let truncated =
        [message(b'P', &[b"name"]), message(b'B', &[]), sync(), query("select 1")].concat();
    let got = Raw::connect(fixture.port, "public")?.exchange(&truncated, b'Z', 2)?;
    ensure!(got == "E(08P01) Z(I) T D(1) C(SELECT 1) Z(I)", "{got}");
    Ok(())
}

fn replication(fixture: &Fixture) -> Result<()> {
    let port = |port| {
        let to = format!("host=127.0.0.1 port={port} user=postgres replication=true");
        run(program("psql").args(["-XAtc", "SHOW port", &to]))
    };
    ensure!(port(fixture.port)? == fixture.standby_port().to_string());
    Ok(())
}
