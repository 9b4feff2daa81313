//! Each kind of session state, and of work that only the writer can do, on a replica's own port.

use anyhow::{Result, ensure};
use tests::hard::value;

use super::eventually;
use super::pair::{Pair, hidden};
use super::raw::{Raw, execute, parse, query, sync};

const ON_REPLICA: (&str, &str) = ("select pg_is_in_recovery()", "t");
const ON_WRITER: (&str, &str) = (ON_REPLICA.0, "f");
const WRITE: (&str, &str) = ("insert into log values ('x')", "");
const COUNT: &str = "select count(*) from log";

#[test]
fn settings_and_roles_follow_the_session_however_they_are_set() -> Result<()> {
    let pair = Pair::take()?;
    let mut session = pair.session("app")?;
    // A row limit suspends the portal, so the statement never completes.
    let first_row = |sql: &str| [parse("", sql), execute("", None, 1), sync()].concat();
    for tenant in ["a", "b"] {
        session.rows(&first_row(&format!("select set_config('app.tenant', '{tenant}', false)")))?;
        session.script(&[("insert into docs default values returning tenant", tenant)])?;
    }
    session.rows(&first_row("select set_config('role', 'low', false)"))?;
    session.script(&[
        ("insert into admin_only default values", "!42501"),
        ("call become('app')", ""),
        ("select current_user, pg_is_in_recovery()", "app,t"),
        ("do $$ begin perform set_tenant('a'); end $$", ""),
        ("select tenant, pg_is_in_recovery() from docs", "a,t"),
        (&hidden("run", "set role low"), ""),
        ("insert into log default values returning author", "low"),
        (&hidden("run", "reset all"), ""),
        ("insert into docs values ('a')", "!42501"),
    ])
}

#[test]
fn a_setting_that_needs_the_current_role_follows_the_session() -> Result<()> {
    let mut pair = Pair::take()?;
    pair.admin.batch_execute("create role loader superuser; grant loader to app")?;
    pair.catch_up()?;
    let insert = "insert into log values (current_setting('session_replication_role')) returning *";
    let outcome = pair.session("app")?.script(&[
        ("set role loader", ""),
        ("set session_replication_role = replica", ""),
        (insert, "replica,loader"),
        ON_REPLICA,
    ]);
    pair.admin.batch_execute("drop role loader")?;
    outcome
}

#[test]
fn a_librarys_settings_exist_on_both_servers_once_either_has_loaded_it() -> Result<()> {
    const SHOW: &str = "show plpgsql.check_asserts";
    const INVALID: (&str, &str) = ("set plpgsql.check_asserts = perhaps", "!22023");
    let pair = Pair::take()?;
    let load = (&*hidden("run", "select 1"), "");
    pair.session("app")?.script(&[
        (SHOW, "!42704"),
        ("begin", ""),
        ON_WRITER,
        load,
        ("commit", ""),
        (SHOW, "on"),
        INVALID,
        ON_REPLICA,
        WRITE,
    ])?;
    pair.session("app")?.script(&[load, ("begin", ""), ON_WRITER, (SHOW, "on"), INVALID])
}

#[test]
fn a_client_cannot_load_the_library_of_a_function_that_it_may_not_call() -> Result<()> {
    let mut pair = Pair::take()?;
    pair.admin.batch_execute(
        "revoke all on function insist from public; create schema if not exists private; \
         create or replace function private.hidden() returns void language plpgsql as 'begin end'",
    )?;
    pair.catch_up()?;
    let load = |function| {
        format!(
            "select set_config('sixfold.libraries', '1,x,4000000000,' || oid, false) is null \
             from pg_proc where proname = '{function}'"
        )
    };
    let show = "select current_setting('plpgsql.check_asserts', true) is null";
    pair.session("app")?.script(&[
        (&load("insist"), "f"),
        (&load("hidden"), "f"),
        (show, "t"),
        (&load("run"), "f"),
        (show, "f"),
    ])
}

#[test]
fn every_server_checks_the_forwarding_settings() -> Result<()> {
    let pair = Pair::take()?;
    let on_writer = Raw::connect(pair.writer, &[("user", "app"), ("database", "postgres")])?;
    for mut session in [on_writer, pair.session("app")?] {
        session.script(&[
            ("alter role app set sixfold.consistency = globl", "!22023"),
            ("select set_config('sixfold.route', 'writr', false)", "!22023"),
            ("alter role app set sixfold.consistency = global", ""),
        ])?;
    }
    Ok(())
}

#[test]
fn a_function_that_writes_only_if_it_can_does_write() -> Result<()> {
    const SETTING: &str = "select current_setting('transaction_read_only')";
    let pair = Pair::take()?;
    pair.session("app")?.script(&[
        ("select log_if_writable()", ""),
        (COUNT, "1"),
        (SETTING, "off"),
        ("show transaction_read_only", "on"),
        ("begin read only", ""),
        ("select log_if_writable()", ""),
        (SETTING, "on"),
        ("commit and chain", ""),
        (SETTING, "on"),
        ("commit", ""),
        (SETTING, "off"),
        (COUNT, "1"),
    ])
}

#[test]
fn pg_dump_includes_unlogged_tables() -> Result<()> {
    let pair = Pair::take()?;
    let dump = super::client("pg_dump", pair.replica, "", &["--data-only", "--table=volatile"])?;
    ensure!(dump.contains("FROM stdin;\n7\n"), "{dump}");
    Ok(())
}

#[test]
fn a_reset_reaches_both_servers() -> Result<()> {
    let pair = Pair::take()?;
    pair.session("app")?.script(&[
        ("select set_tenant('a')", "a"),
        ("insert into docs default values; select nextval('numbers')", "1"),
        ("discard all", ""),
        ("select count(*), pg_is_in_recovery() from docs", "0,t"),
        ("select lastval()", "!55000"),
        ("select nextval('numbers')", "2"),
        ("set sixfold.route = replica", ""),
        ("discard all", ""),
        ("select lastval()", "!55000"),
    ])
}

#[test]
fn discard_all_clears_settings_that_the_writer_refuses() -> Result<()> {
    let mut pair = Pair::take()?;
    pair.admin.batch_execute(
        "create function privileged() returns text security definer language sql
         as $$ select set_config('log_statement', 'ddl', false) $$",
    )?;
    pair.catch_up()?;
    let mut session = pair.session("app")?;
    for route in ["auto", "writer"] {
        session.script(&[
            WRITE,
            ("select privileged(), pg_is_in_recovery()", "ddl,t"),
            (&format!("set sixfold.route = {route}"), ""),
            (WRITE.0, "!42501"),
            ("discard all", ""),
            WRITE,
        ])?;
    }
    Ok(())
}

#[test]
fn state_that_a_function_makes_is_on_the_writer_and_pins_the_session() -> Result<()> {
    let mut pair = Pair::take()?;
    let mut session = pair.session("app")?;
    for (statement, probe) in [
        ("create temp table scratch as select 5", ("table scratch", "5")),
        ("prepare five as select 5", ("execute five", "5")),
        ("declare five cursor with hold for select 5", ("fetch five", "5")),
        ("listen news", ("select pg_listening_channels()", "news")),
        ("select pg_advisory_lock(5)", ("select pg_advisory_unlock(5)", "t")),
    ] {
        session.script(&[(&hidden("try", statement), "done"), ON_WRITER])?;
        let is_free: bool = value(&mut pair.admin, "select pg_try_advisory_xact_lock(5)")?;
        ensure!(is_free != statement.contains("lock"), "{statement}");
        session.script(&[probe, ("discard all", ""), ON_REPLICA])?;
    }
    Ok(())
}

#[test]
fn a_write_is_not_lost_to_an_exception_handler() -> Result<()> {
    let pair = Pair::take()?;
    let write = hidden("try", WRITE.0);
    let late = format!("select repeat('x', 100000) union all {write}");
    pair.session("app")?.script(&[
        (&write, "done"),
        ("select insist()", ""),
        (&hidden("try", "table volatile"), "done"),
        (&hidden("try", "select 1 / 0"), "22012"),
        // The client has a part of the result, or a transaction that has left the replica.
        (&late, "!25006"),
        ("begin read only", ""),
        ON_REPLICA,
        (&format!("commit; {write}"), "!25006"),
        ("select count(*), pg_is_in_recovery() from log", "2,t"),
    ])
}

#[test]
fn a_read_only_transaction_moves_to_the_writer_only_with_its_first_statement() -> Result<()> {
    let pair = Pair::take()?;
    pair.session("app")?.script(&[
        ("begin read only", ""),
        ("table volatile", "7"),
        (WRITE.0, "!25006"),
        ("rollback", ""),
        ("begin read only; table volatile", "7"),
        ("commit", ""),
        ("begin read only", ""),
        ON_REPLICA,
        ("select pg_advisory_xact_lock(1)", "!25006"),
        ("rollback", ""),
    ])
}

#[test]
fn a_first_statement_that_is_prepared_separately_moves_its_transaction() -> Result<()> {
    let pair = Pair::take()?;
    let mut session = pair.session("app")?;
    let size = "select pg_relation_size('log'), current_setting('transaction_read_only')";
    let run = |name: &str| [execute(name, None, 0), sync()].concat();
    for name in ["size", ""] {
        session.script(&[("begin read only", "")])?;
        session.rows(&[parse(name, size), sync()].concat())?;
        ensure!(session.rows(&run(name))? == "0,on");
        session.script(&[("commit", "")])?;
    }

    // asyncpg sends `Flush`, and the rest only after the reply.
    session.script(&[("begin read only", "")])?;
    session.exchange_until(
        &[parse("", size), pgwire::frames::message(b'H', &[])].concat(),
        b'1',
        1,
    )?;
    ensure!(session.rows(&run(""))? == "0,on");
    session.script(&[("commit", ""), ON_REPLICA])
}

#[test]
fn a_prepared_statement_keeps_its_types() -> Result<()> {
    let mut pair = Pair::take()?;
    let mut session = pair.session("app")?;
    let insert = [execute("insert", Some(5), 0), sync()].concat();
    let select = [execute("select", None, 0), sync()].concat();
    session.rows(&[parse("insert", "insert into prices values ($1)"), sync()].concat())?;
    session.rows(&[parse("select", "table prices"), sync()].concat())?;
    pair.admin.batch_execute("alter table prices alter price type real")?;
    pair.disconnect()?;
    session.script(&[ON_REPLICA])?;
    ensure!(session.rows(&insert)?.is_empty());
    session.script(&[("table prices", "5"), ("begin", "")])?;
    ensure!(session.rows(&select)? == "!0A000");
    session.script(&[("select 1", "!25P02"), ("rollback", "")])?;
    ensure!(session.rows(&select)? == "!0A000");

    session.rows(&[parse("one", "select 1"), sync()].concat())?;
    session.script(&[
        (&hidden("try", "execute one"), "done"),
        (&hidden("run", "deallocate one"), ""),
    ])?;
    ensure!(session.rows(&[execute("one", None, 0), sync()].concat())? == "!26000");
    Ok(())
}

#[test]
fn the_client_never_runs_an_unnamed_statement_of_the_proxys() -> Result<()> {
    let pair = Pair::take()?;
    let mut session = pair.session("app")?;
    // The first is prepared on the replica, and the proxy gives it to the writer before the second.
    session.rows(&[parse("read", COUNT), sync()].concat())?;
    session.rows(&[parse("write", WRITE.0), sync()].concat())?;
    let both = [execute("write", None, 0), execute("", None, 0), sync()].concat();
    ensure!(session.rows(&both)? == "!26000");
    Ok(())
}

#[test]
fn a_session_keeps_the_defaults_and_the_role_that_it_began_with() -> Result<()> {
    let mut pair = Pair::take()?;
    pair.admin.batch_execute("alter role app set app.tenant = 'old'; create role brief login")?;
    let (mut session, mut brief) = (pair.session("app")?, pair.session("brief")?);
    pair.admin.batch_execute(
        "alter role app reset all; alter role app set search_path = nowhere;
         drop role brief; create role brief login superuser",
    )?;
    pair.disconnect()?;
    let insert = "reset all; insert into docs default values returning tenant";
    session.script(&[ON_REPLICA, (insert, "old")])?;
    brief.script(&[("create role intruder", "!08004")])?;
    pair.admin.batch_execute("alter role app set app.unheard_of = 1")?;
    pair.disconnect()?;
    session.script(&[ON_REPLICA, (insert, "!08004")])?;
    Ok(pair.admin.batch_execute("drop role brief")?)
}

#[test]
fn an_unlogged_table_is_copied_from_the_writer() -> Result<()> {
    let pair = Pair::take()?;
    let replies = pair.session("app")?.exchange(&query("copy volatile to stdout"), 1)?;
    ensure!(replies == "H d c C(COPY 1) Z(I)", "{replies}");
    Ok(())
}

#[test]
fn a_session_reads_its_asynchronous_commits() -> Result<()> {
    let pair = Pair::take()?;
    let mut session = pair.session("app")?;
    (1..=5)
        .try_for_each(|n| session.script(&[("select log_quickly()", ""), (COUNT, &n.to_string())]))
}

#[test]
fn what_exists_only_on_the_writer_is_answered_and_done_there() -> Result<()> {
    let mut pair = Pair::take()?;
    let mut session = pair.session("postgres")?;
    session.script(&[
        ("begin; insert into log default values; prepare transaction 'doubt'", ""),
        ("select gid from pg_prepared_xacts", "doubt"),
        ("commit prepared 'doubt'", ""),
        ("select nextval('numbers')", "1"),
        ("select last_value from numbers", "1"),
        ("select pg_current_snapshot() is not null, pg_is_in_recovery()", "t,f"),
        ("select txid_current_snapshot() is not null, pg_is_in_recovery()", "t,f"),
        ("alter system set work_mem = '7MB'", ""),
        ("select pg_reload_conf()", "t"),
        ON_REPLICA,
        ("select slot_name from pg_create_physical_replication_slot('kept')", "kept"),
    ])?;
    eventually("the writer reloads", || {
        ensure!(value::<String>(&mut pair.admin, "show work_mem")? == "7MB");
        Ok(())
    })?;
    pair.admin.batch_execute("alter system reset work_mem")?;
    Ok(pair.admin.batch_execute("select pg_reload_conf(), pg_drop_replication_slot('kept')")?)
}

#[test]
fn a_foreign_table_is_read_on_the_writer() -> Result<()> {
    let mut pair = Pair::take()?;
    pair.admin.batch_execute(
        "create extension file_fdw schema public; create server files foreign data wrapper file_fdw;
         create foreign table outside (line text) server files options (filename '/dev/null')",
    )?;
    pair.catch_up()?;
    let count = "select count(*), pg_is_in_recovery() from outside";
    pair.session("postgres")?.script(&[(count, "0,f"), ON_REPLICA])
}

#[test]
fn process_ids_are_the_writers() -> Result<()> {
    let pair = Pair::take()?;
    let (mut session, mut victim) = (pair.session("app")?, pair.session("app")?);
    let (own, other) = (session.pid.to_string(), victim.pid);
    std::thread::scope(|scope| {
        let sleeper = scope.spawn(|| victim.script(&[("select pg_sleep(1000)", "!57014")]));
        let cancel = "select pid, pg_cancel_backend(pid) from pg_stat_activity \
            where state = 'active' and query = 'select pg_sleep(1000)'";
        eventually("the writer shows the replica's query", || {
            session.script(&[(cancel, &format!("{other},t"))])
        })?;
        sleeper.join().expect("no panic")
    })?;
    session.script(&[
        ("select pg_backend_pid()", &own),
        ("select pid from pg_stat_activity where query like '%this one%'", &own),
        ON_REPLICA,
        (&format!("select pg_terminate_backend({other}, 60000)"), "t"),
    ])?;
    let last = victim.rows(&query("select 1"));
    let last = last.unwrap_or_else(|error| error.to_string());
    ensure!(["!57P01", "reset", "Broken pipe"].iter().any(|end| last.contains(end)), "{last}");

    // This one is not on the writer, and must not be mistaken for a session that is.
    let options = [("user", "postgres"), ("sixfold.consistency", "eventual")];
    ensure!(Raw::connect(pair.replica, &options)?.pid > 1 << 22);
    Ok(())
}

#[test]
fn a_cancellation_that_found_no_statement_spares_later_ones() -> Result<()> {
    let pair = Pair::take()?;
    let (mut session, mut victim) = (pair.session("app")?, pair.session("app")?);
    victim.script(&[("begin", ""), ON_WRITER])?;
    session.script(&[(&format!("select pg_cancel_backend({})", victim.pid), "t")])?;
    victim.script(&[("rollback", ""), ("select pg_sleep(1), pg_is_in_recovery()", ",t")])
}

#[test]
fn a_new_role_logs_in_to_a_new_database_at_once() -> Result<()> {
    let mut pair = Pair::take()?;
    // A query that holds a lock delays replay.
    let mut reader = pair.session("app")?;
    reader.script(&[("begin read only", ""), (COUNT, "0")])?;
    pair.admin.batch_execute("truncate log; create role fresh login")?;
    pair.admin.batch_execute("create database fresh")?;
    let port = pair.replica;
    let login = std::thread::spawn(move || Raw::connect(port, &[("user", "fresh")]));
    // A login that did not wait would have been refused by now.
    std::thread::sleep(std::time::Duration::from_millis(300));
    ensure!(!login.is_finished());
    reader.script(&[("commit", "")])?;
    login.join().expect("no panic")?.script(&[("select current_database()", "fresh")])
}
