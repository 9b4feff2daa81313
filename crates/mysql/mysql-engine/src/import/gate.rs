//! Keeps writes out of tables for a moment, so that a snapshot has exactly what the binary log has for them. A server that
//! cannot tell a snapshot's place needs that, because it logs a transaction before a snapshot can see it.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use mysql::compare::{TableName, quoted};
use mysql::programs::Programs;

use super::remote::{Address, Remote, Wait};

/// The server waits a second for each table. This limits the sum, while leaving it time to open them.
const WAIT_MAX: Duration = Duration::from_secs(2);
const WAIT_PER_TABLE: Duration = Duration::from_millis(5);
/// The source's clients may have waited during an attempt, and get this long before the next.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The error for tables that stay in use.
#[derive(Debug)]
pub(super) struct Busy;

impl std::fmt::Display for Busy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(
            "open or prepared transactions on the source keep the import from locking their tables for a moment; end them",
        )
    }
}

/// Returns the session that holds the lock, until `UNLOCK TABLES`.
///
/// A lock for reading disturbs the source least, but yields to writers, and so is never granted while their transactions
/// overlap. One for writing goes before them.
pub(super) fn close(
    (address, programs): (&Address, &Programs),
    names: &[TableName],
    wait: Wait<'_>,
) -> Result<Remote> {
    for mode in ["READ", "WRITE"] {
        let mut locker = Remote::connect(address, programs)?;
        if names.is_empty() {
            return Ok(locker);
        }
        let locks: Vec<_> = names.iter().map(|name| format!("{} {mode}", quoted(name))).collect();
        let deadline = Instant::now() + WAIT_MAX + WAIT_PER_TABLE * names.len() as u32;
        let is_late = Cell::new(false);
        let wait_a_while = || {
            is_late.set(Instant::now() > deadline);
            ensure!(!is_late.get(), Busy);
            wait()
        };
        let lock = format!("SET lock_wait_timeout = 1; LOCK TABLES {}", locks.join(", "));
        match locker.run(&lock, &wait_a_while) {
            Ok(()) => return Ok(locker),
            Err(error) if is_late.get() || is_refusal(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Err(anyhow::anyhow!(Busy))
}

/// A timeout, a deadlock, or a server that is read-only.
fn is_refusal(error: &anyhow::Error) -> bool {
    let said = error.to_string();
    ["ERROR 1205", "ERROR 1213", "ERROR 1290"].iter().any(|start| said.starts_with(start))
}
