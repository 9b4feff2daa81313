//! Logical decoding while the writer is lost: a decoder shows what is flushed, and flushed means
//! durable, so what it has shown to anybody is there on the next host.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tests::cluster::{PATIENCE, connect_to};
use tests::hard::{column, lose_host, reopen, run, same, sound};
use tests::{Options, Shared};

static LOGICAL: Shared = Shared::new(|| {
    let set = ["--set", "wal_level=logical", "--set", "autovacuum=off"];
    Ok(Options::with(&set))
});

/// Inserts numbers from `first` on until its connection breaks; gives those acknowledged.
fn write(port: u16, first: i32) -> Result<Vec<i32>> {
    let mut client = connect_to(port)?;
    let mut acknowledged = Vec::new();
    for n in first.. {
        let pad = n % 700;
        let sql = format!("insert into decoded values ({n}, repeat('d', {pad}))");
        if client.batch_execute(&sql).is_err() {
            break;
        }
        acknowledged.push(n);
    }
    Ok(acknowledged)
}

/// Decodes until its connection breaks; gives the numbers shown, and meanwhile how many.
fn decode(port: u16, count: &AtomicUsize) -> Result<BTreeSet<i32>> {
    let mut client = connect_to(port)?;
    let mut shown = BTreeSet::new();
    let sql = "select (regexp_match(data, 'INSERT: n.integer.:([0-9]+)'))[1]::int
               from pg_logical_slot_get_changes('shown', null, null) where data like '%INSERT%'";
    while let Ok(rows) = client.query(sql, &[]) {
        shown.extend(rows.iter().map(|row| row.get::<_, i32>(0)));
        count.store(shown.len(), Ordering::SeqCst);
    }
    Ok(shown)
}

#[test]
fn a_subscription_s_progress_is_that_of_its_last_commit() -> Result<()> {
    let cluster = LOGICAL.take()?;
    let mut client = cluster.connect()?;
    run(
        &mut client,
        "create table applied(n int); select pg_replication_origin_create('there');
         select pg_replication_origin_session_setup('there')",
    )?;
    for n in 1..=3 {
        run(
            &mut client,
            &format!(
                "begin; select pg_replication_origin_xact_setup('0/{n}0', now());
                 insert into applied values ({n}); commit"
            ),
        )?;
    }
    for next in ["0/30", "0/77"] {
        client = lose_host(&cluster)?;
        let known = "select pg_replication_origin_progress('there', true)::text";
        same("progress", &column::<String>(&mut client, known)?, &[next.to_owned()])?;
        // A commit makes it durable.
        run(
            &mut client,
            "select pg_replication_origin_advance('there', '0/77'); insert into applied values (0)",
        )?;
    }
    sound(&cluster)
}

#[test]
fn what_logical_decoding_has_shown_is_there_after_the_writer_is_lost() -> Result<()> {
    let cluster = LOGICAL.take()?;
    let mut client = cluster.connect()?;
    run(&mut client, "create table decoded(n int primary key, pad text)")?;
    for round in 0..4i32 {
        run(
            &mut client,
            "select pg_create_logical_replication_slot('shown', 'test_decoding')
             where not exists (select from pg_replication_slots where slot_name = 'shown')",
        )?;
        let port = cluster.port();
        let first = round * 1_000_000;
        let writers =
            [first, first + 500_000].map(|first| std::thread::spawn(move || write(port, first)));
        let count = Arc::new(AtomicUsize::new(0));
        let shown = Arc::clone(&count);
        let decoder = std::thread::spawn(move || decode(port, &shown));
        let started = Instant::now();
        while count.load(Ordering::SeqCst) < 50 {
            ensure!(started.elapsed() < PATIENCE, "the decoder makes no progress");
            std::thread::sleep(Duration::from_millis(5));
        }
        std::thread::sleep(Duration::from_millis(50 + u64::from(round.unsigned_abs()) * 67));
        cluster.kill("writer", "KILL")?;
        let shown = decoder.join().expect("no panic")?;
        let mut acknowledged = Vec::new();
        for writer in writers {
            acknowledged.extend(writer.join().expect("no panic")?);
        }
        client = reopen(&cluster)?;
        let there: BTreeSet<i32> =
            column(&mut client, "select n from decoded where pad = repeat('d', n % 700)")?
                .into_iter()
                .collect();
        let lost: Vec<i32> = shown.difference(&there).copied().collect();
        same("shown by the decoder and lost", &lost, &[])?;
        let lost: Vec<i32> = acknowledged.into_iter().filter(|n| !there.contains(n)).collect();
        same("acknowledged and lost", &lost, &[])?;
    }
    sound(&cluster)
}
