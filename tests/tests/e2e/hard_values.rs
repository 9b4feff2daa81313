//! Values that are more than a row: large objects, sequences, and fields of hundreds of megabytes.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Result, ensure};
use postgres::Client;
use tests::cluster::connect_to;
use tests::hard::{change_host, column, lose_host, pairs, reopen, run, same, sound, value};
use tests::{Options, Shared};

static CLUSTER: Shared = Shared::new(|| Ok(Options::with(&["--set", "autovacuum=off"])));

#[test]
fn large_objects_with_holes_and_cuts_are_whole_after_lost_hosts() -> Result<()> {
    let cluster = CLUSTER.take()?;
    let mut client = cluster.connect()?;
    run(
        &mut client,
        "create table objects(n int primary key, o oid);
         insert into objects select n, lo_from_bytea(0, convert_to(repeat(md5(n::text), n * 40), 'UTF8'))
         from generate_series(1, 60) n;
         -- A hole of a megabyte, a middle overwritten, an end cut off, an object gone.
         select lo_put(o, 1000000, 'far away') from objects where n = 1;
         select lo_put(o, 3000, 'OVERWRITTEN') from objects where n between 20 and 30;
         select lo_unlink(o) from objects where n > 55;
         delete from objects where n > 55;
         begin; select lo_truncate(lo_open(o, 131072), 5000) from objects where n = 40; commit",
    )?;
    // What the client expects, from nothing but its own words.
    let expected = "select n, case n
           when 1 then substr(convert_to(repeat(md5('1'), 40), 'UTF8')
             || decode(repeat('00', 1000000), 'hex'), 1, 1000000) || 'far away'
           when 40 then substr(convert_to(repeat(md5('40'), 1600), 'UTF8'), 1, 5000)
           else case when n between 20 and 30
             then overlay(convert_to(repeat(md5(n::text), n * 40), 'UTF8')
               placing 'OVERWRITTEN'::bytea from 3001)
             else convert_to(repeat(md5(n::text), n * 40), 'UTF8') end end
         from generate_series(1, 55) n order by n";
    let stored = "select n, lo_get(o) from objects order by n";
    for round in 0..3 {
        let found: Vec<(i32, Vec<u8>)> = pairs(&mut client, stored)?;
        let wanted: Vec<(i32, Vec<u8>)> = pairs(&mut client, expected)?;
        for (found, wanted) in found.iter().zip(&wanted) {
            ensure!(found == wanted, "round {round}: object {} differs", wanted.0);
        }
        ensure!(found.len() == wanted.len(), "{} objects", found.len());
        let orphans: i64 = value(
            &mut client,
            "select count(*) from pg_largeobject_metadata where oid not in (select o from objects)",
        )?;
        ensure!(orphans == 0, "{orphans} objects that were unlinked are there");
        client = if round == 1 { change_host(&cluster)? } else { lose_host(&cluster)? };
    }
    sound(&cluster)
}

#[test]
fn a_sequence_never_gives_a_value_twice_over_lost_hosts() -> Result<()> {
    let cluster = CLUSTER.take()?;
    let mut client = cluster.connect()?;
    run(
        &mut client,
        "create sequence plain; create sequence cached cache 10 increment 3;
         create table taken(who text, n bigint);
         create table numbered(n bigint generated always as identity, who text)",
    )?;
    // A value counts as given when it was committed with a row: one that a session only looked at
    // may rest on another's log record that is not durable yet, here as in stock PostgreSQL.
    let takers = [
        ("plain", "insert into taken values ('plain', nextval('plain')) returning n"),
        ("cached", "insert into taken values ('cached', nextval('cached')) returning n"),
        ("numbered", "insert into numbered(who) values ('numbered') returning n"),
    ];
    let given: Mutex<BTreeSet<(&str, i64)>> = Mutex::new(BTreeSet::new());
    for round in 0..4u64 {
        let port = cluster.port();
        let before = given.lock().expect("no panic").len();
        std::thread::scope(|scope| -> Result<()> {
            let take = || -> Result<()> {
                let mut client = connect_to(port)?;
                for (who, sql) in takers.iter().cycle() {
                    let Ok(row) = client.query_one(*sql, &[]) else { break };
                    let fresh = given.lock().expect("no panic").insert((who, row.get(0)));
                    ensure!(fresh, "{who} has given {} twice", row.get::<_, i64>(0));
                }
                Ok(())
            };
            let sessions: Vec<_> = (0..3).map(|_| scope.spawn(take)).collect();
            while given.lock().expect("no panic").len() < before + 60 {
                ensure!(!sessions.iter().all(|session| session.is_finished()), "all have ended");
                std::thread::sleep(Duration::from_millis(5));
            }
            std::thread::sleep(Duration::from_millis(round * 37));
            cluster.kill("writer", "KILL")?;
            sessions.into_iter().try_for_each(|session| session.join().expect("no panic"))
        })?;
        client = reopen(&cluster)?;
        for (who, sql) in takers {
            let next: i64 = client.query_one(sql, &[])?.get(0);
            let mut given = given.lock().expect("no panic");
            let last = given.iter().filter(|value| value.0 == who).map(|value| value.1).max();
            ensure!(last.is_none_or(|last| next > last), "{who} went back to {next} from {last:?}");
            given.insert((who, next));
        }
    }
    // Values set by hand, parameters changed, and a restart that is rolled back.
    run(
        &mut client,
        "select setval('plain', 1000000); alter sequence cached increment 7 restart 5000",
    )?;
    run(&mut client, "begin; alter sequence plain restart 1; rollback")?;
    client = lose_host(&cluster)?;
    let next: i64 = value(&mut client, "select nextval('plain')")?;
    ensure!((1_000_001..=1_000_033).contains(&next), "setval was lost: {next}");
    let (first, second): (i64, i64) = (
        value(&mut client, "select nextval('cached')")?,
        value(&mut client, "select nextval('cached')")?,
    );
    ensure!(first == 5000 && second == 5007, "the restart was lost: {first}, {second}");
    let twice = "select n from (table numbered union all select n, who from taken) t
                 group by who, n having count(*) > 1";
    same("values taken twice", &column::<i64>(&mut client, twice)?, &[])?;
    sound(&cluster)
}

/// Stores one field of so many megabytes out of line, loses the host, and reads it.
fn field_of(megabytes: i64) -> Result<()> {
    let cluster = CLUSTER.take()?;
    let mut client = cluster.connect()?;
    run(
        &mut client,
        "create table if not exists wide(n int, c bytea);
         alter table wide alter column c set storage external;
         create or replace function block() returns text language sql as
           $$ select string_agg(md5(g::text), '') from generate_series(1, 32768) g $$",
    )?;
    // A megabyte of different words, so many times, with their number at the end.
    run(
        &mut client,
        &format!(
            "insert into wide select {megabytes},
               convert_to(repeat(block(), {megabytes}) || '{megabytes}', 'UTF8')"
        ),
    )?;
    let mut client = lose_host(&cluster)?;
    let length: i32 =
        value(&mut client, &format!("select length(c) from wide where n = {megabytes}"))?;
    ensure!(i64::from(length) >= megabytes << 20, "{length} characters");
    let wrong: i64 = value(
        &mut client,
        &format!(
            "select count(*) from wide, convert_to(block(), 'UTF8') b,
               generate_series(0, {megabytes} - 1) g
             where n = {megabytes} and substr(c, g * 1048576 + 1, 1048576) <> b"
        ),
    )?;
    ensure!(wrong == 0, "{wrong} of {megabytes} megabytes are wrong");
    run(&mut client, &format!("delete from wide where n = {megabytes}; vacuum wide"))?;
    let mut client: Client = lose_host(&cluster)?;
    ensure!(value::<i64>(&mut client, "select count(*) from wide")? == 0);
    Ok(())
}

#[test]
fn a_field_larger_than_a_batch_is_whole_after_a_lost_host() -> Result<()> {
    field_of(tests::rounds(70, 300))
}

/// Takes minutes and six times a gigabyte of disk.
#[test]
#[ignore = "large: run with --ignored"]
fn a_field_of_nearly_a_gigabyte_is_whole_after_a_lost_host() -> Result<()> {
    field_of(1000)
}
