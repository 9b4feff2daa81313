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

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpStream};
    use std::path::PathBuf;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;
    use crate::proxy::Writer;
    use crate::session::Event;

    /// A replica that replays one byte each time it is asked, and so needs at least a [`POLL`] for each.
    struct Slow {
        written: u64,
        replayed: AtomicU64,
    }

    impl Cluster for Slow {
        fn writer(&self) -> Option<Writer> {
            None
        }
        fn term(&self) -> u64 {
            0
        }
        fn replay(&self) -> Option<Replay> {
            Some(Replay::At(self.replayed.fetch_add(1, Relaxed)))
        }
        fn writer_position(&self) -> Option<u64> {
            Some(self.written)
        }
        fn certificate_files(&self) -> (PathBuf, PathBuf) {
            Default::default()
        }
        fn state_address(&self, _: &TcpStream, _: SocketAddr) -> std::io::Result<()> {
            Ok(())
        }
        fn count(&self, _: Event) {}
    }

    #[test]
    fn a_slow_login_does_not_shorten_the_wait_for_a_database_that_was_created_again() {
        let timeouts = Timeouts { connect: Duration::from_secs(600), ..Timeouts::default() };
        let (catch_up, account) = (CatchUp::default(), || Account([None, None]));
        for _ in 0..3 {
            catch_up.note(account(), true);
            let replica = Slow { written: 2 * BRIEF.as_millis() as u64, replayed: 0.into() };
            catch_up.wait(&replica, timeouts, &account());
            assert!(replica.replayed.into_inner() > replica.written);
        }
    }
}
