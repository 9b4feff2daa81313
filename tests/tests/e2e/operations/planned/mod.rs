//! Planned operations check first, stop the writer cleanly, and verify their effect.

mod full;

use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use serde_json::{Value, json};
use tests::hard::{run, value};
use tests::{Cluster, Options};

use crate::backup::assert_refused;
use crate::migrate::full::names;

const UPGRADE: [&str; 4] = ["volume", "upgrade", "main", "--to=18"];
const UNDO: [&str; 4] = ["volume", "rewind", "main", "--undo"];

/// Unlogged rows, with an index, a sequence and a TOAST table.
const UNLOGGED: &str = "
    create unlogged table scratch(id serial primary key, text text);
    alter table scratch alter text set storage external;
    insert into scratch(text) select repeat('x', 5000) from generate_series(1, 100)";

fn check_unlogged(client: &mut Client) -> Result<()> {
    run(client, "set jit = off; set enable_seqscan = off")?;
    let whole = "select count(*) from scratch where id > 0 and text = repeat('x', 5000)";
    assert_eq!(value::<i64>(client, whole)?, 100);
    assert!(value::<i64>(client, "select nextval('scratch_id_seq')")? > 100);
    Ok(())
}

/// A cluster of an older version than 18, unless the tests run on that one or it is missing.
fn upgradable(arguments: &[&str]) -> Result<Option<Cluster>> {
    let Some(_minor) = tests::cluster::minors::upgradable_to(18)? else { return Ok(None) };
    let cluster = Cluster::up(Options::with(arguments))?;
    Ok((major(&mut cluster.connect()?)? < 18).then_some(cluster))
}

fn major(client: &mut Client) -> Result<i32> {
    value(client, "select current_setting('server_version_num')::int / 10000")
}

/// What the slot sends now, without transaction boundaries.
fn consume(client: &mut Client, slot: &str) -> Result<Vec<String>> {
    let changes = format!(
        "select array(select data from pg_logical_slot_get_changes('{slot}', null, null) where data like 'table %')"
    );
    value(client, &changes)
}

fn lost_slots(client: &mut Client) -> Result<Vec<String>> {
    let lost =
        "select slot_name::text from pg_replication_slots where wal_status = 'lost' order by 1";
    tests::hard::column(client, lost)
}

/// Commits asynchronously until its session ends. The WAL writer is slowed down, so only a clean stop keeps the last ones.
struct AsyncCommits(JoinHandle<i32>);

impl AsyncCommits {
    fn start(mut client: Client) -> Result<AsyncCommits> {
        run(
            &mut client,
            "drop table if exists acknowledged; create table acknowledged(n int);
             alter system set wal_writer_delay = '10s'; select pg_reload_conf();
             set synchronous_commit = off; insert into acknowledged values (0)",
        )?;
        Ok(AsyncCommits(std::thread::spawn(move || {
            let mut last = 0;
            while client.execute("insert into acknowledged values ($1)", &[&(last + 1)]).is_ok() {
                last += 1;
                std::thread::sleep(Duration::from_millis(10));
            }
            last
        })))
    }

    fn verify(self, client: &mut Client) -> Result<()> {
        let acknowledged = self.0.join().ok().context("the client has panicked")?;
        let kept: i32 = value(client, "select coalesce(max(n), -1) from acknowledged")?;
        ensure!(kept >= acknowledged, "{acknowledged} commits were acknowledged, and {kept} kept");
        Ok(())
    }
}

#[test]
fn an_upgrade_keeps_commits_unlogged_rows_grants_and_slots_or_is_refused_first() -> Result<()> {
    let Some(cluster) = upgradable(&["--set=wal_level=logical"])? else { return Ok(()) };
    let mut session = cluster.connect()?;
    run(&mut session, UNLOGGED)?;
    run(
        &mut session,
        "create database other;
         create role monitor;
         create function convert_from(bytea, text) returns text language sql return 'not_a_plugin';
         revoke execute on function aurora_replica_status() from public;
         grant execute on function aurora_replica_status() to monitor;
         create view instances as select server_id from aurora_replica_status();
         create table orders(id serial primary key);
         select pg_replication_origin_create('feed'), pg_replication_origin_advance('feed', '1/10');
         select pg_create_physical_replication_slot('standby');
         select pg_create_logical_replication_slot('orders', 'test_decoding', false, true);
         insert into orders default values",
    )?;

    assert_refused(cluster.try_sixfold(&UPGRADE)?, "slot orders has changes");
    assert_eq!(names(&cluster)?, ["main"]);
    assert_eq!(consume(&mut session, "orders")?.len(), 1, "the session goes on");
    // Neither this nor the commits in another database are the slot's changes.
    run(&mut session, "analyze orders")?;

    let commits = AsyncCommits::start(cluster.connect_to_database("other")?)?;
    let said: Value =
        serde_json::from_str(&cluster.sixfold(&[&UPGRADE[..], &["--json"]].concat())?)?;
    assert_eq!(said["upgraded"]["kept_slots"], json!(["orders"]));
    assert_eq!(said["upgraded"]["dropped_slots"], json!(["standby"]));
    let mut session = cluster.connect()?;
    assert_eq!(major(&mut session)?, 18);
    run(&mut session, "insert into orders values (2)")?;
    assert_eq!(consume(&mut session, "orders")?, ["table public.orders: INSERT: id[integer]:2"]);
    let kept = "select concat_ws(' ', slot_name, plugin, database, two_phase, \
        pg_replication_origin_progress('feed', false), (select count(*) > 0 from instances), \
        has_function_privilege('monitor', 'aurora_replica_status()', 'execute'), \
        has_function_privilege('public', 'aurora_replica_status()', 'execute')) from pg_replication_slots";
    assert_eq!(value::<String>(&mut session, kept)?, "orders test_decoding postgres t 1/10 t t f");
    check_unlogged(&mut session)?;
    commits.verify(&mut cluster.connect_to_database("other")?)?;

    // A volume that is set aside has every commit, too.
    let commits = AsyncCommits::start(cluster.connect_to_database("other")?)?;
    // The slot's consumer may have followed the other volume each time.
    let said = cluster.sixfold(&[&UNDO[..], &["--check"]].concat())?;
    assert!(said.contains("slots will be lost: orders;"), "{said}");
    for to in ["main.before-1", "main.undone-2"] {
        let said = cluster.sixfold(&[&UNDO[..], &[to]].concat())?;
        assert!(said.contains("is back on") && said.contains("slots are lost: orders;"), "{said}");
        assert_eq!(lost_slots(&mut cluster.connect()?)?, ["orders"]);
    }
    commits.verify(&mut cluster.connect_to_database("other")?)
}
