//! Lets the replica catch up before it authenticates a client, so that a new role, password or database works (F13).

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use pgwire::startup::options;

use super::{Cluster, Replay, Timeouts, lock};

const POLL: Duration = Duration::from_millis(1);
/// After a wait has timed out, accounts that are known to work do not wait for this long.
const BEHIND_FOR: Duration = Duration::from_secs(10);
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
    timed_out_at: Mutex<Option<Instant>>,
}

impl CatchUp {
    pub fn wait(&self, cluster: &dyn Cluster, timeouts: Timeouts, account: &Account) {
        let is_known = lock(&self.known).contains(account);
        if is_known && lock(&self.timed_out_at).is_some_and(|at| at.elapsed() < BEHIND_FOR) {
            return;
        }
        let Some(position) = cluster.writer_position() else { return };
        // A position at the end of a page may be inside a record, which replay then does not reach for some time.
        let is_patient = !is_known && !position.is_multiple_of(WAL_PAGE_BYTES);
        let until =
            Instant::now() + if is_patient { timeouts.connect / 2 } else { timeouts.replay };
        while matches!(cluster.replay(), Some(Replay::At(replayed)) if replayed < position) {
            if Instant::now() >= until {
                *lock(&self.timed_out_at) = Some(Instant::now());
                return;
            }
            std::thread::sleep(POLL);
        }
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
