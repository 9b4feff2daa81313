//! Lets the replica catch up before it authenticates a client, so that a new role, password or database works (F13).

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use pgwire::startup::options;

use super::{Cluster, Replay, Timeouts, lock};

const POLL: Duration = Duration::from_millis(1);
/// A wait that ends this soon shows that the replica is keeping up.
const BRIEF: Duration = Duration::from_millis(100);
const WAL_PAGE_BYTES: u64 = 8192;
const ACCOUNTS_MAX: usize = 1024;

/// A user and a database.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Account([Option<Vec<u8>>; 2]);

impl Account {
    pub fn of(startup: &[u8]) -> Account {
        Account(["user", "database"].map(|wanted| {
            let given = options(startup).filter(|(name, _)| *name == wanted.as_bytes());
            given.last().map(|(_, value)| value.to_vec())
        }))
    }
}

#[derive(Default)]
pub(super) struct CatchUp {
    /// Those whose last login has succeeded.
    known: Mutex<HashSet<Account>>,
    /// The start and the end of the latest series of waits, if none of them was brief. A long pause ends a series.
    behind: Mutex<Option<(Instant, Instant)>>,
}

impl CatchUp {
    pub fn wait(&self, cluster: &dyn Cluster, timeouts: Timeouts, account: &Account) {
        let Some(position) = cluster.writer_position() else { return };
        let (began, patience) = (Instant::now(), timeouts.connect / 2);
        let is_recent = |(_, end): &(Instant, Instant)| began.duration_since(*end) < patience;
        let series = lock(&self.behind).filter(is_recent);
        let is_always_behind =
            series.is_some_and(|(start, end)| end.duration_since(start) >= patience);
        let limit = if is_always_behind && lock(&self.known).contains(account) {
            BRIEF
        } else if position.is_multiple_of(WAL_PAGE_BYTES) {
            // It may be inside a record, which replay then does not reach for some time.
            timeouts.replay
        } else {
            patience
        };
        while began.elapsed() < limit
            && matches!(cluster.replay(), Some(Replay::At(replayed)) if replayed < position)
        {
            std::thread::sleep(POLL);
        }
        let mut behind = lock(&self.behind);
        let start = behind.filter(is_recent).map_or(began, |(start, _)| start);
        *behind = (began.elapsed() >= BRIEF).then(|| (start, Instant::now()));
    }

    pub fn note(&self, account: Account, has_logged_in: bool) {
        let mut known = lock(&self.known);
        if !has_logged_in {
            known.remove(&account);
            return;
        }
        if known.len() >= ACCOUNTS_MAX {
            known.clear();
        }
        known.insert(account);
    }
}
