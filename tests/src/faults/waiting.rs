//! Commits that wait: three of six storage nodes stand still, so that no quorum can be had.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use postgres::Client;

use crate::Cluster;
use crate::cluster::PATIENCE;

/// One of each zone: two of a zone would do as well.
const STILL: [&str; 3] = ["a1", "b1", "c1"];

impl Cluster {
    /// Does `work` while no commit can become durable.
    ///
    /// # Errors
    /// Those of `work`, and when the nodes cannot be stopped.
    pub fn without_quorum<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        STILL.iter().try_for_each(|node| self.kill(node, "STOP"))?;
        let outcome = work();
        STILL.iter().try_for_each(|node| self.kill(node, "CONT"))?;
        outcome
    }
}

/// Waits until `count` sessions whose statement is like this one wait for one of these events.
///
/// # Errors
/// When they do not for [`PATIENCE`].
pub fn wait_for_sessions(
    client: &mut Client,
    count: i64,
    statement: &str,
    events: &[&str],
) -> Result<()> {
    let waiting = "select count(*) from pg_stat_activity
                   where state = 'active' and query like $1 and wait_event = any($2)";
    let began = Instant::now();
    while client.query_one(waiting, &[&statement, &events])?.get::<_, i64>(0) != count {
        if began.elapsed() >= PATIENCE {
            let sessions =
                "select array_agg((query, state, wait_event))::text from pg_stat_activity";
            let sessions: String = client.query_one(sessions, &[])?.get(0);
            bail!("`{statement}` does not wait for {events:?}: {sessions}");
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}
