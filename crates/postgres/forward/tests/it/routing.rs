//! Where statements run, what reads see, and what happens when the writer is lost.

use anyhow::{Result, ensure};
use forward::session::Event;
use postgres::fallible_iterator::FallibleIterator as _;

use crate::Case;
use crate::fixture::{Fixture, PATIENCE, connect, script, value, wait_until};

pub const CASES: &[Case] = &[
    ("reads stay and writes go", reads_stay_and_writes_go),
    ("settings follow the session", settings_follow_the_session),
    ("forwarding settings are checked", forwarding_settings_are_checked),
    ("session state pins", session_state_pins),
    ("consistency levels", consistency_levels),
    ("a lost writer", a_lost_writer),
];

/// `t` on the replica, `f` on the writer.
const WHERE: &str = "select pg_is_in_recovery()";
const COUNT: &str = "select count(*) || ' ' || pg_is_in_recovery() from t";

fn reads_stay_and_writes_go(fixture: &Fixture) -> Result<()> {
    script(
        &mut fixture.client()?,
        &[
            (WHERE, "t"),
            ("insert into t values (1) returning pg_is_in_recovery()", "f"),
            (COUNT, "1 true"),
            ("select bump()", "1"),
            (COUNT, "2 true"),
            ("begin; create table made (n int); insert into made values (1); savepoint a", ""),
            ("insert into made values (1 / 0)", "!22012"),
            ("rollback to a; declare c cursor for select n from made", ""),
            ("fetch c", "1"),
            (WHERE, "f"),
            ("commit", ""),
            ("select n || ' ' || pg_is_in_recovery() from made", "1 true"),
            ("begin read only", ""),
            (WHERE, "t"),
            ("select bump()", "!25006"),
            ("rollback", ""),
            ("begin isolation level serializable read only; select pg_is_in_recovery()", "f"),
            ("commit", ""),
            ("select nextval('s')", "1"),
            ("select currval('s')", "1"),
            ("create unlogged table u as select 7 as n", ""),
            ("select n from u", "7"),
            ("vacuum t", ""),
            ("begin; insert into t values (3); prepare transaction 'p'", ""),
            ("commit prepared 'p'", ""),
            (COUNT, "3 true"),
            // Output has reached the client, so this cannot be run again.
            ("select repeat('x', 100000) union all select bump()::text", "!25006"),
            ("set default_transaction_isolation = serializable", ""),
            (WHERE, "f"),
            ("reset all; set default_transaction_read_only = on", ""),
            ("begin; select pg_is_in_recovery()", "t"),
            ("commit", ""),
            ("insert into t values (4)", "!25006"),
        ],
    )?;
    ensure!(fixture.world().events.contains(&Event::Retried));
    Ok(())
}

fn settings_follow_the_session(fixture: &Fixture) -> Result<()> {
    const HERE: &str = "select current_setting('my.value') || ' ' || pg_is_in_recovery()";
    const THERE: &str =
        "begin; select current_setting('my.value') || ' ' || pg_is_in_recovery(); commit";
    script(
        &mut connect(fixture.port, "options='-c my.value=start -c work_mem=5MB'")?,
        &[
            (THERE, "start false"),
            (r"set my.value = 'it''s \ é; --'", ""),
            (THERE, r"it's \ é; -- false"),
            (
                "begin; set my.value = kept; savepoint a; set my.value = undone; rollback to a; commit",
                "",
            ),
            (HERE, "kept true"),
            ("begin; set local my.value = brief; commit", ""),
            ("set max_connections = 1", "!55P02"),
            (HERE, "kept true"),
            ("select set_config('my.value', 'called', false)", "called"),
            (THERE, "called false"),
            ("set time zone 'Asia/Tokyo'; set work_mem = '6MB'", ""),
            ("begin; show timezone; commit", "Asia/Tokyo"),
            ("discard all", ""),
            ("begin; show work_mem; commit", "5MB"),
            (HERE, "start true"),
        ],
    )
}

fn forwarding_settings_are_checked(fixture: &Fixture) -> Result<()> {
    const SHOW: &str = "show sixfold.consistency";
    script(
        &mut connect(fixture.port, "options='-c sixfold.consistency=global'")?,
        &[
            (SHOW, "global"),
            ("set sixfold.consistency to eventual", ""),
            ("set sixfold.consistency = 'strong'", "!22023"),
            (SHOW, "eventual"),
            ("begin; show sixfold.consistency", "eventual"),
            ("set sixfold.route = 7", "!22023"),
            ("select 1", "!25P02"),
            ("rollback; reset sixfold.consistency", ""),
            (SHOW, "global"),
            ("set sixfold.route = writer", ""),
            (WHERE, "f"),
            ("set sixfold.route = replica", ""),
            ("insert into t values (1)", "!25006"),
        ],
    )?;
    script(&mut fixture.client()?, &[(SHOW, "session")])?;
    let error = fixture.client()?.execute("set sixfold.consistency = x", &[]).expect_err("invalid");
    let hint = error.as_db_error().and_then(|error| error.hint());
    ensure!(hint == Some("Available values: eventual, session, global."), "{error:?}");
    let refused = connect(fixture.port, "options='-c sixfold.consistency=strong'").map(drop);
    ensure!(format!("{refused:?}").contains("sixfold.consistency\": \"strong\""), "{refused:?}");
    Ok(())
}

fn session_state_pins(fixture: &Fixture) -> Result<()> {
    let mut client = fixture.client()?;
    for state in [
        "create temp table scratch (n int)",
        "select pg_advisory_lock(1)",
        "prepare p as select 1",
        "declare c cursor with hold for select 1",
        "select setseed(0)",
        "select length(set_config('my.long', repeat('x', 2 << 20), false))",
        "do $$ begin create temporary table scratch (n int); end $$",
    ] {
        client.batch_execute(state)?;
        script(&mut client, &[(WHERE, "f"), ("discard all", ""), (WHERE, "t")])?;
    }
    // Only a session that asks for the replica can make state there.
    script(
        &mut client,
        &[
            ("set sixfold.route = replica", ""),
            ("prepare p as select 5; reset sixfold.route", ""),
            ("execute p", "5"),
            ("select bump()", "!25006"),
            ("discard all", ""),
            ("select bump()", "1"),
        ],
    )?;
    client.batch_execute("listen news")?;
    fixture.primary()?.batch_execute("notify news, 'hello'")?;
    let heard = client.notifications().timeout_iter(PATIENCE).next()?;
    ensure!(heard.is_some_and(|heard| heard.payload() == "hello"));
    Ok(())
}

fn consistency_levels(fixture: &Fixture) -> Result<()> {
    let at = |port, level| connect(port, &format!("options='-c sixfold.consistency={level}'"));
    let (quick, insert) = (fixture.impatient_port, ("insert into t values (1)", ""));
    fixture.pause_replay()?;
    script(&mut at(fixture.port, "eventual")?, &[insert, (COUNT, "0 true")])?;
    script(&mut at(fixture.port, "session")?, &[(COUNT, "0 true")])?;
    // The replica does not catch up in time, so the writer answers.
    script(&mut at(quick, "global")?, &[(COUNT, "1 false")])?;
    script(&mut at(quick, "session")?, &[insert, (COUNT, "2 false"), (COUNT, "2 false")])?;
    let stays = [
        ("set sixfold.route = replica", ""),
        (COUNT, "!55000"),
        ("set sixfold.consistency = eventual", ""),
    ];
    script(&mut at(quick, "global")?, &stays)?;
    let asynchronous = [
        ("begin; set local synchronous_commit = off", ""),
        insert,
        ("commit", ""),
        (COUNT, "3 false"),
    ];
    script(&mut at(quick, "session")?, &asynchronous)?;

    let (mut own, mut other) = (at(fixture.port, "session")?, at(fixture.port, "global")?);
    script(&mut own, &[insert])?;
    std::thread::scope(|scope| {
        let reads = [&mut own, &mut other]
            .map(|client| scope.spawn(move || script(client, &[(COUNT, "4 true")])));
        std::thread::sleep(std::time::Duration::from_millis(200));
        fixture.on_standby("select pg_wal_replay_resume()")?;
        reads.into_iter().try_for_each(|read| read.join().expect("no panic"))
    })
}

fn a_lost_writer(fixture: &Fixture) -> Result<()> {
    let (mut primary, insert) = (fixture.primary()?, ("insert into t values (1)", ""));
    let mut terminate = |name: &str| {
        let sessions = format!("from pg_stat_activity where application_name = '{name}'");
        let count = format!("select count(pg_terminate_backend(pid)) {sessions}");
        wait_until("the session ends", || Ok(value(&mut primary, &count)? == "0"))
    };
    let mut idle = connect(fixture.port, "application_name=idle")?;
    script(&mut idle, &[("set my.value = 5", ""), insert, (COUNT, "1 true")])?;
    terminate("idle")?;
    script(
        &mut idle,
        &[(WHERE, "t"), ("insert into t select current_setting('my.value')::int returning n", "5")],
    )?;

    let mut pinned = connect(fixture.port, "application_name=pinned")?;
    pinned.batch_execute("select pg_advisory_lock(2)")?;
    terminate("pinned")?;
    ensure!(pinned.batch_execute("select 1").is_err(), "the session lost its lock unnoticed");

    // Reads go on without a writer, and a write waits for the next one.
    let port = fixture.world().writer.take();
    let mut client = connect(fixture.impatient_port, "")?;
    script(&mut client, &[(WHERE, "t"), (insert.0, "!08001"), (WHERE, "t")])?;
    let mut patient = fixture.client()?;
    std::thread::scope(|scope| {
        let write = scope.spawn(|| script(&mut patient, &[insert]));
        std::thread::sleep(std::time::Duration::from_millis(200));
        fixture.world().writer = port;
        write.join().expect("no panic")
    })?;

    // In a new term, a session's commits may be gone.
    fixture.world().term += 1;
    wait_until("the session that wrote ends", || Ok(patient.batch_execute(WHERE).is_err()))?;
    script(&mut client, &[(WHERE, "t")])
}
