//! The tables that both systems get. Rows are like sysbench's, and compress to about a third. Scattered updates then age
//! them, since freshly loaded pages are cheaper for a storage node than those of a database in use.

use std::time::Duration;

use anyhow::Result;

use super::{Arguments, pause};
use crate::system::connect;

/// Of an account, with its index entries.
const ROW_BYTES: u64 = 317;
const ROWS_PER_STEP: u64 = 50_000;
/// One account in so many is updated after the load.
const AGED_ONE_IN: u64 = 16;
const VACUUM: &str = "vacuum analyze";
const SCHEMA: &str = "
    create extension pg_prewarm;
    create table accounts (aid int not null, balance int, k int, c text, pad char(60)) with (fillfactor = 90);
    create table branches (bid int primary key, balance int, pad char(88)) with (fillfactor = 20);
    create table tellers (tid int primary key, balance int, pad char(84)) with (fillfactor = 50);
    create table history (tid int, bid int, aid int, delta int, at timestamp);
    insert into branches select generate_series(1, 200), 0, '';
    insert into tellers select generate_series(1, 2000), 0, ''";

/// The number of accounts.
pub(super) fn rows(arguments: &Arguments) -> u64 {
    let bytes = (arguments.memory << 20) * arguments.data_over_memory;
    (bytes / ROW_BYTES).next_multiple_of(ROWS_PER_STEP)
}

fn steps(rows: u64) -> Vec<String> {
    let series = |count: u64| {
        let firsts = (1..=count).step_by(ROWS_PER_STEP as usize);
        firsts.map(|first| format!("generate_series({first}, {}) n", first + ROWS_PER_STEP - 1))
    };
    let scattered = format!("abs(hashint4(n) % {rows})");
    let mut steps = vec![SCHEMA.to_owned()];
    steps.extend(series(rows).map(|numbers| {
        format!(
            "insert into accounts
             select n, 0, {scattered}, encode(sha512(int4send(n)), 'hex'), 'customer ' || n from {numbers}"
        )
    }));
    let indexes = ["alter table accounts add primary key (aid)", "create index on accounts (k)"];
    steps.extend(indexes.into_iter().chain([VACUUM]).map(str::to_owned));
    steps.extend(series(rows / AGED_ONE_IN).map(|numbers| {
        format!(
            "update accounts set balance = balance + 1 where aid = any (array(select {scattered} from {numbers}))"
        )
    }));
    steps.push(VACUUM.to_owned());
    steps
}

/// Does the steps of the load that have not been committed yet.
pub(super) fn load(arguments: &Arguments, port: u16) -> Result<()> {
    let mut session = connect(port)?;
    // Stock's standbys are made afterwards.
    session.batch_execute(
        "set synchronous_commit = local; create table if not exists loaded as select 0::bigint as steps",
    )?;
    let done: i64 = session.query_one("select steps from loaded", &[])?.try_get(0)?;
    let steps = steps(rows(arguments));
    for (number, step) in steps.iter().enumerate().skip(usize::try_from(done)?) {
        pause(Duration::ZERO)?;
        if number.is_multiple_of(10) {
            eprintln!("  loading the data: step {} of {}", number + 1, steps.len());
        }
        let count = "update loaded set steps = steps + 1";
        if step == VACUUM {
            session.batch_execute(VACUUM)?;
            session.batch_execute(count)?;
        } else {
            session.batch_execute(&format!("{step}; {count}"))?;
        }
    }
    Ok(())
}
