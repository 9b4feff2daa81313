//! A client of either engine that keeps committing, and remembers which transactions were acknowledged.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tests::cluster::session::{Endpoint, Session};

const REST: Duration = Duration::from_millis(20);

/// Checks that a database has these transactions, and none by half.
pub fn check(session: &mut Session, acknowledged: &BTreeSet<u64>) -> Result<()> {
    let found = session.query("select id from bank.entries")?;
    let found: BTreeSet<u64> = found.iter().map(|id| id.parse()).collect::<Result<_, _>>()?;
    let lost: Vec<_> = acknowledged.difference(&found).collect();
    assert!(lost.is_empty(), "acknowledged commits are lost: {lost:?}");
    let balance =
        "select sum(amount) - (select coalesce(sum(id), 0) from bank.entries) from bank.totals";
    assert_eq!(session.query(balance)?, ["0"], "a transaction is there by half");
    Ok(())
}

/// The client stops when this is dropped.
pub struct Ledger {
    pub endpoint: Endpoint,
    acknowledged: Arc<Mutex<BTreeSet<u64>>>,
}

impl Ledger {
    pub fn start(endpoint: Endpoint) -> Result<Ledger> {
        let mut session = endpoint.connect()?;
        for statement in [
            "create schema if not exists bank",
            "create table if not exists bank.entries (id bigint primary key, note text)",
            "create table if not exists bank.totals (amount bigint)",
            "insert into bank.totals values (0)",
        ] {
            session.query(statement).context(statement)?;
        }
        let ledger = Ledger { endpoint: endpoint.clone(), acknowledged: Arc::default() };
        let acknowledged = Arc::downgrade(&ledger.acknowledged);
        std::thread::spawn(move || write(&endpoint, &acknowledged));
        Ok(ledger)
    }

    pub fn acknowledged(&self) -> BTreeSet<u64> {
        self.acknowledged.lock().expect("no panic").clone()
    }

    /// Fails unless more than `count` transactions have been acknowledged.
    pub fn is_beyond(&self, count: usize) -> Result<()> {
        ensure!(self.acknowledged().len() > count, "commits do not resume");
        Ok(())
    }
}

fn write(endpoint: &Endpoint, acknowledged: &Weak<Mutex<BTreeSet<u64>>>) {
    let mut session = None;
    for id in 1u64.. {
        let note = u128::from(id).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        let sql = format!(
            "begin; insert into bank.entries values ({id}, repeat('{note:032x}', {}));
             update bank.totals set amount = amount + {id}; commit",
            id % 60
        );
        let open = session.take().map_or_else(|| endpoint.connect(), Ok);
        session = open.and_then(|mut open| open.query(&sql).map(|_| open)).ok();
        let Some(acknowledged) = acknowledged.upgrade() else { return };
        if session.is_some() {
            acknowledged.lock().expect("no panic").insert(id);
        }
        std::thread::sleep(if session.is_some() { REST } else { REST * 5 });
    }
}
