//! The servers' reports: their format, who can cause them, and a writer that sends none.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};

use anyhow::{Result, ensure};
use forward::session::{Session, Step};
use pgwire::report::{REQUEST, Report};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use crate::Case;
use crate::fixture::{Fixture, connect, script, value, wait_until};
use crate::raw::query;

pub const CASES: &[Case] = &[
    ("a client cannot switch reports off", a_client_cannot_switch_reports_off),
    ("copied settings need the client's rights", copied_settings_need_the_clients_rights),
    ("a writer without reports", a_writer_without_reports),
    ("a crowded writer", a_crowded_writer),
];

const WHERE: &str = "select pg_is_in_recovery()";

fn a_client_cannot_switch_reports_off(fixture: &Fixture) -> Result<()> {
    script(
        &mut connect(fixture.port, "options='-c sixfold.report_session=off'")?,
        &[
            ("set sixfold.report_session = off", "!55P02"),
            ("select set_config('my.value', '5', false)", "5"),
            ("insert into t select current_setting('my.value')::int returning n", "5"),
            (WHERE, "t"),
        ],
    )
}

fn copied_settings_need_the_clients_rights(fixture: &Fixture) -> Result<()> {
    fixture.primary()?.batch_execute(
        "create role plain login password 'secret'; grant all on t to plain; create role first; grant first to plain;
         create function privileged() returns text security definer language sql
         as $$ select set_config('log_statement', 'ddl', false) $$",
    )?;
    fixture.catch_up()?;
    let session = || connect(fixture.port, "user=plain password=secret");
    let set_on_writer = [
        ("begin; select privileged(); commit", "ddl"),
        ("select current_setting('log_statement') || ' ' || pg_is_in_recovery()", "ddl false"),
        ("discard all", ""),
        (WHERE, "t"),
    ];
    script(&mut session()?, &set_on_writer)?;
    let set_on_replica = [
        ("select privileged()", "ddl"),
        ("insert into t values (1)", "!42501"),
        ("discard all", ""),
        ("insert into t values (1)", ""),
    ];
    script(&mut session()?, &set_on_replica)?;

    let mut renamed = session()?;
    renamed.batch_execute("set role first")?;
    fixture.primary()?.batch_execute(
        "alter role first rename to former; create role first; grant first to plain; grant all on t to first",
    )?;
    script(&mut renamed, &[("insert into t values (1)", "!0P000")])
}

/// A way to the primary on which the request for reports becomes an unknown setting, as it is to release 0.2.0.
fn without_reports(primary: u16) -> Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    let pass_on = move |mut near: TcpStream| -> std::io::Result<()> {
        let (mut far, mut packet) = (TcpStream::connect(("127.0.0.1", primary))?, [0; 1024]);
        let length = near.read(&mut packet)?;
        let name = REQUEST.0.as_bytes();
        if let Some(at) = packet.windows(name.len()).position(|window| window == name) {
            packet[at] = b'x';
        }
        far.write_all(&packet[..length])?;
        let (mut from, mut to) = (near.try_clone()?, far.try_clone()?);
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        std::io::copy(&mut far, &mut near)?;
        near.shutdown(Shutdown::Both)
    };
    std::thread::spawn(move || {
        listener
            .incoming()
            .flatten()
            .for_each(|near| drop(std::thread::spawn(move || pass_on(near))));
    });
    Ok(port)
}

fn a_writer_without_reports(fixture: &Fixture) -> Result<()> {
    fixture.world().writer = Some(without_reports(fixture.primary_port())?);
    let mut primary = fixture.primary()?;
    primary.batch_execute(
        "create role late login password 'secret'; grant all on t to late;
         alter role late set my.kept = 1; alter role late set log_statement = ddl",
    )?;
    fixture.catch_up()?;
    let at = |level| {
        connect(
            fixture.port,
            &format!("user=late password=secret options='-c sixfold.consistency={level}'"),
        )
    };
    script(&mut at("global")?, &[(WHERE, "t"), (WHERE, "t")])?;
    let mut session = at("eventual")?;
    primary
        .batch_execute("alter role late set my.kept = 2; alter role late set search_path = none")?;
    script(
        &mut session,
        &[
            ("select set_config('my.value', '5', false)", "5"),
            (WHERE, "t"),
            (
                "insert into t values (1) returning current_setting('my.kept') || current_setting('my.value')",
                "15",
            ),
            (WHERE, "f"),
            ("discard all", ""),
            (WHERE, "f"),
        ],
    )
}

/// Sessions that only read take at most half of the writer's connections.
fn a_crowded_writer(fixture: &Fixture) -> Result<()> {
    let mut primary = fixture.primary()?;
    let limit: usize = value(&mut primary, "show max_connections")?.parse()?;
    let count = "select count(*) from pg_stat_activity where application_name = 'reader'";
    let uncrowded = connect(fixture.port, "application_name=reader")?;
    ensure!(value(&mut primary, count)? == "1");
    drop(uncrowded);
    let _crowd = (0..limit / 2).map(|_| fixture.primary()).collect::<Result<Vec<_>>>()?;
    let mut session = connect(fixture.port, "application_name=reader")?;
    script(&mut session, &[(WHERE, "t")])?;
    wait_until("the connection is given back", || Ok(value(&mut primary, count)? == "0"))?;
    ensure!(value(&mut session, "select bump()")? == "1");
    Ok(())
}

/// As after an upgrade of the daemon, while its PostgreSQL still has the old library.
#[test]
fn a_replica_without_reports_gets_no_request() {
    let (mut session, read) = (Session::from_login(&[]), query("select 1"));
    session.on_client(&read);
    assert_eq!(session.advance(), Step::Connect);
    session.on_writer_login(&[]);
    assert_eq!(session.advance(), Step::Receive);
    assert_eq!((&session.output.writer, session.output.replica.len()), (&read, 0));
    assert!(session.depends_on_writer());
}

proptest! {
    #![proptest_config(Config { cases: 2000, rng_seed: RngSeed::Fixed(34), failure_persistence: None, ..Config::default() })]

    #[test]
    fn whatever_is_read_as_a_report_is_written_as_the_same_report(
        letter in prop::sample::select(&b"viwdaxtc?"[..]),
        rest in prop::collection::vec(prop_oneof![0..8_u8, any::<u8>()], 0..32),
    ) {
        let body = [&[letter], &rest[..]].concat();
        if let Some(report) = Report::decode(&body) {
            let mut written = Vec::new();
            report.encode(|parts| written = parts.concat());
            prop_assert_eq!(Report::decode(&written), Some(report));
        }
    }
}
