//! Transactions that are larger than the cache's hard limit, or that stay open while others write (rule R4d).

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use postgres::{Client, SimpleQueryMessage};
use tests::cluster::connect_to;
use tests::cluster::stock::Stock;
use tests::hard::{run, same, sound, value};
use tests::resident::{disk_bytes, wait_for_resident_below};
use tests::tools::client_program;
use tests::{Cluster, Options};

/// What eviction leaves alone: visibility and free space maps, and the catalogs' small files.
const SLACK: u64 = 4 << 20;
const SUMS: &str = "select count(*), sum(id), sum(v) from loaded";

/// One transaction's statements, up to the point at which it has four cursors open. A row takes about 540 bytes.
fn statements(rows: u32) -> Vec<String> {
    let (few, last) = (rows / 200, rows + rows / 200);
    let script = format!(
        "begin
         create table loaded(id int, v int, place point, pad text)
         insert into loaded select n, 0, point(n % 1000, n / 1000), repeat('p', 470) from generate_series(1, {rows}) n
         do $$ begin for n in {rows} + 1..{last} loop insert into loaded values (n, 1); end loop; end $$
         alter table loaded add primary key (id)
         create index by_place on loaded using gist (place) where id % 4 = 0
         create table seen(id int, v int)
         create function v_of(int) returns int stable language sql as 'select v from loaded where id = $1'
         create function note() returns trigger language plpgsql as $$ begin insert into seen values (new.id, v_of(new.id - 50)); return new; end $$
         create trigger note before update on loaded for each row when (new.id % 50 = 0 and new.id <= {rows}) execute function note()
         declare as_loaded cursor for {SUMS}
         update loaded set v = v + 10 + coalesce(v_of(id % {few}), 0) where id % 10 = 0
         declare updated cursor for {SUMS}
         insert into loaded select -id, v, place, pad from loaded where id % 20 = 0
         savepoint undone
         update loaded set v = -1 where id % 30 = 0
         rollback to undone
         declare doubled cursor for {SUMS}
         declare unshared cursor for select sum(v) from shared
         update shared set v = v + 1
         delete from loaded where id % 70 = 0
         insert into loaded select n, 7 from generate_series(1, {last}, 140) n on conflict (id) do update set v = loaded.v + 1"
    );
    script.lines().map(|line| line.trim().to_owned()).collect()
}

/// Every value that these statements return, with the statement.
fn answers(client: &mut Client, statements: &[impl AsRef<str>]) -> Result<Vec<String>> {
    let mut answers = Vec::new();
    for sql in statements.iter().map(AsRef::as_ref) {
        for message in client.simple_query(sql).with_context(|| sql.to_owned())? {
            match message {
                SimpleQueryMessage::Row(row) => {
                    let values: Vec<_> = (0..row.len()).map(|column| row.get(column)).collect();
                    answers.push(format!("{sql}: {values:?}"));
                }
                SimpleQueryMessage::CommandComplete(rows) => answers.push(format!("{sql}: {rows}")),
                _ => {}
            }
        }
    }
    Ok(answers)
}

/// What the transaction sees. `meanwhile` runs when it has made all its changes.
fn large_transaction(
    port: u16,
    rows: u32,
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<Vec<String>> {
    let (mut client, mut locker) = (connect_to(port)?, connect_to(port)?);
    // With another session's lock, the rows' deleter is a multixact.
    run(
        &mut locker,
        "create table shared as select n as id, n as v, repeat('s', 200) from generate_series(1, 5000) n;
         begin; select from shared for key share",
    )?;
    // The trigger sees rows that its statement has already updated, so its result depends on their order.
    // Scans must start at the first page, and it skips the short rows, which go wherever there is free space.
    run(&mut client, "set synchronize_seqscans = off")?;
    let mut seen = answers(&mut client, &statements(rows))?;
    // This writes the transaction's pages out of shared buffers, and takes their place there.
    run(&mut locker, "checkpoint")?;
    seen.extend(answers(&mut client, &[SUMS])?);
    meanwhile()?;
    let rest = [
        "fetch as_loaded",
        "fetch updated",
        "fetch doubled",
        "fetch unshared",
        "select count(*), sum(v) from seen",
        "select count(*) from loaded where id % 4 = 0 and place <@ box '(0, 0), (99, 9)'",
        "commit",
    ];
    seen.extend(answers(&mut client, &rest)?);
    Ok(seen)
}

/// The writer's data directory.
pub fn data_directory(cluster: &Cluster) -> Result<PathBuf> {
    Ok(cluster.writer()?["data_dir"].as_str().context("data_dir")?.into())
}

pub fn command_ids_directory(data_directory: &Path) -> PathBuf {
    data_directory.with_file_name("shm/maps/command_ids")
}

pub fn restart_daemon(cluster: &Cluster) -> Result<()> {
    cluster.kill_daemon("writer")?;
    cluster.start("writer")
}

/// Runs one transaction here and on a stock server, and compares what it sees. Then rewrites, indexes and restores its table,
/// which must exceed the hard limit. `meanwhile` runs within that transaction, and `after` when a step has ended.
pub fn outgrow(
    cluster: &Cluster,
    (rows, limit): (u32, u64),
    meanwhile: impl FnOnce() -> Result<()>,
    mut after: impl FnMut(&str) -> Result<()>,
) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let stock = Stock::start(scratch.path(), &[("fsync", "off")])?;
    let expected = large_transaction(stock.port, rows, || Ok(()))?;
    let sums = answers(&mut connect_to(stock.port)?, &[SUMS])?;
    drop(stock);
    std::fs::remove_dir_all(scratch.path().join("data"))?;
    after("the same on a stock server")?;

    same("the transaction", &large_transaction(cluster.port(), rows, meanwhile)?, &expected)?;
    after("the transaction")?;
    let mut client = cluster.connect()?;
    run(&mut client, "vacuum full loaded")?;
    after("VACUUM FULL")?;
    run(&mut client, "create index wide on loaded (id, pad)")?;
    after("CREATE INDEX")?;
    let size = "select least(pg_relation_size('loaded'), pg_relation_size('wide'))";
    let bytes = value::<i64>(&mut client, size)?.cast_unsigned();
    ensure!(bytes > limit, "the table or its index has only {bytes} bytes");
    same("the rewritten table", &answers(&mut client, &[SUMS])?, &sums)?;

    run(&mut client, "drop index wide; create database restored")?;
    let dump = scratch.path().join("dump").display().to_string();
    client_program(cluster, "pg_dump", &["-Fc", "-Z1", "-f", &dump, "postgres"])?;
    client_program(cluster, "pg_restore", &["--single-transaction", "-d", "restored", &dump])?;
    after("pg_restore --single-transaction")?;
    let restored = answers(&mut cluster.connect_to_database("restored")?, &[SUMS])?;
    same("the restored table", &restored, &sums)?;
    after("the restored table's first scan")?;
    sound(cluster)
}

#[test]
fn transactions_need_no_room_in_the_cache_and_see_what_they_see_on_stock() -> Result<()> {
    const CACHE: u64 = 8 << 20;
    const LIMIT: u64 = 16 << 20;
    let cluster = Cluster::up(Options::with(&[
        "--cache-size=8MB",
        "--cache-limit=16MB",
        "--set=shared_buffers=2MB",
        "--set=max_prepared_transactions=1",
        "--set=autovacuum=off",
    ]))?;
    // One idle and one prepared transaction are open throughout.
    let (mut idle, mut prepared) = (cluster.connect()?, cluster.connect()?);
    run(
        &mut prepared,
        "create table note(n int); begin; insert into note values (1); prepare transaction 'forgotten'",
    )?;
    run(
        &mut idle,
        "begin; insert into note values (2); declare one cursor for select sum(n) from note;
         insert into note values (3)",
    )?;
    let ids = command_ids_directory(&data_directory(&cluster)?);
    let meanwhile = || {
        wait_for_resident_below(&cluster, CACHE + SLACK)?;
        let bytes = disk_bytes(&ids)?;
        ensure!((1..1 << 20).contains(&bytes), "command IDs take {bytes} bytes");
        restart_daemon(&cluster)
    };
    let settled = |_: &str| wait_for_resident_below(&cluster, CACHE + SLACK);
    outgrow(&cluster, (45_000, LIMIT), meanwhile, settled)?;

    same("the idle transaction's cursor", &[value::<i64>(&mut idle, "fetch one")?], &[2])?;
    run(&mut idle, "commit; commit prepared 'forgotten'; checkpoint")?;
    let are_gone = |_: &_| disk_bytes(&ids).is_ok_and(|bytes| bytes == 0);
    cluster.wait_until("the command IDs are deleted", are_gone).map(drop)
}
