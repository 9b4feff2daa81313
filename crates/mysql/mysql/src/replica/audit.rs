//! Compares the current server with the writer in the background, one chunk at a time (rule M23).
//!
//! A server began as an exact copy, so only the tables that it has replayed changes of are read. They take turns.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use daemon::ReplicaHeartbeat;

use super::pin::Pins;
use crate::catalog::lock;
use crate::compare::{Key, TableName, quoted};
use crate::dialect::Dialect;
use crate::host::{AuditCounters, Shared};
use crate::progress::Progress;
use crate::server::Reconnecting;
use crate::verify::chunks::{self, Unsupported, Verdict};

/// DDL is not part of a snapshot, so a difference counts once it has shown so often while none was replayed.
const CONFIRMATIONS: u32 = 3;
const CONFIRM_AFTER: Duration = Duration::from_millis(500);
/// A server with more lag has other work.
const LAG_MAX: Duration = Duration::from_millis(200);
/// The time between two chunks is at least so many times what the first took.
const REST_FACTOR: u32 = 20;
const RETRY_OLD_WRITER_AFTER: Duration = Duration::from_secs(60);
/// A busy host fails single attempts. After so many in a row, the next table has its turn.
const FAILURES_MAX: u32 = 12;

/// Whose turn it is. Pure.
#[derive(Default)]
struct Turns {
    order: VecDeque<TableName>,
    /// Where each of those goes on, and whether it has changed since its pass began.
    passes: BTreeMap<TableName, (Option<Key>, bool)>,
    /// Failed attempts at the next chunk.
    failures: u32,
}

impl Turns {
    fn add(&mut self, name: TableName) {
        if let Some((after, has_changed)) = self.passes.get_mut(&name) {
            *has_changed |= after.is_some();
        } else {
            self.passes.insert(name.clone(), (None, false));
            self.order.push_back(name);
        }
    }

    fn next(&self) -> Option<(&TableName, Option<&Key>)> {
        self.order.front().map(|name| (name, self.passes[name].0.as_ref()))
    }

    /// The next chunk could not be compared. Returns its table if that loses its turn.
    fn fail(&mut self) -> Option<&TableName> {
        self.failures = (self.failures + 1) % FAILURES_MAX;
        let name = self.order.pop_front_if(|_| self.failures == 0)?;
        self.order.push_back(name);
        self.order.back()
    }

    /// The next chunk was read up to this key, or to the table's end.
    fn advance(&mut self, last: Option<Key>) {
        self.failures = 0;
        let Some(name) = self.order.pop_front() else { return };
        let has_changed = self.passes.remove(&name).is_some_and(|(_, has_changed)| has_changed);
        if last.is_some() || has_changed {
            let is_due_again = has_changed && last.is_some();
            self.passes.insert(name.clone(), (last, is_due_again));
            self.order.push_back(name);
        }
    }
}

pub struct Audit {
    pub dir: PathBuf,
    pub dialect: &'static Dialect,
    pub interval: Duration,
    pub heartbeat: Weak<ReplicaHeartbeat<Pins>>,
    pub shared: Arc<Shared>,
    pub counters: AuditCounters,
}

/// What is known of one server.
#[derive(Default)]
struct State {
    server: Option<u64>,
    turns: Turns,
    /// How often the next chunk has differed, and the count of DDL statements before the first time.
    suspicion: Option<(u32, u64)>,
}

impl Audit {
    /// Runs until the instance has another role.
    pub fn run(self) {
        let (mut state, mut pause) = (State::default(), self.interval);
        while self.heartbeat.strong_count() > 0 {
            std::thread::sleep(pause);
            let begun = Instant::now();
            pause = match self.step(&mut state) {
                Ok(()) if state.suspicion.is_some() => CONFIRM_AFTER.min(self.interval),
                Ok(()) => self.interval.max(begun.elapsed() * REST_FACTOR),
                Err(error) => {
                    if let Some(table) = state.turns.fail().map(quoted) {
                        let error = format!("{error:#}");
                        tracing::warn!(table, error, "cannot compare with the writer; will retry");
                        state.suspicion = None;
                    }
                    if error.is::<Unsupported>() { RETRY_OLD_WRITER_AFTER } else { self.interval }
                }
            };
        }
    }

    fn step(&self, state: &mut State) -> anyhow::Result<()> {
        let current = lock(&self.shared.replica).clone();
        let current = current.and_then(|(progress, number)| Some((progress.upgrade()?, number)));
        let Some((progress, server)) = current else { return Ok(()) };
        if state.server != server {
            *state = State { server, ..State::default() };
        }
        let (changed, definitions, is_current) = {
            let mut progress = lock(&progress);
            let lag = progress.lag(Instant::now()).filter(|_| progress.stopped.is_none());
            let is_current = lag.is_some_and(|lag| lag < LAG_MAX);
            (std::mem::take(&mut progress.changed), progress.definitions, is_current)
        };
        // The tables of accounts and routines are not covered by a snapshot.
        changed.into_iter().filter(|name| name.0 != "mysql").for_each(|name| state.turns.add(name));
        let writer = self.heartbeat.upgrade().and_then(|heartbeat| heartbeat.writer());
        let writer = writer.filter(|writer| writer.is_ready() && is_current);
        let Some((writer, next)) = writer.zip(state.turns.next()) else { return Ok(()) };
        let (mut session, table) = (Reconnecting::new(&self.dir, server).open()?, quoted(next.0));
        let verdict =
            chunks::compare(&writer.relay, self.dialect, (&mut session, &progress), next)?;
        let earlier =
            state.suspicion.take().filter(|(_, seen)| *seen == lock(&progress).definitions);
        match (verdict, earlier.map_or(1, |(times, _)| times + 1)) {
            (Verdict::Skipped, _) => state.turns.advance(None),
            (Verdict::Same(last), _) => {
                self.counters.chunks.inc();
                state.turns.advance(last);
            }
            (Verdict::Different, CONFIRMATIONS..) => self.report(&progress, table),
            (Verdict::Different, times) => state.suspicion = Some((times, definitions)),
        }
        Ok(())
    }

    fn report(&self, progress: &Mutex<Progress>, table: String) {
        let mut progress = lock(progress);
        // One that has stopped is behind for a known reason.
        if progress.stopped.is_some() {
            return;
        }
        progress.stop(format!("table {table} differs from the writer's"), Instant::now());
        drop(progress);
        tracing::error!(
            table,
            "this replica has other rows than the writer; it starts a new server"
        );
        self.counters.differences.inc();
        if let Some(heartbeat) = self.heartbeat.upgrade() {
            heartbeat.report_difference(table);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_that_cannot_be_compared_is_named_and_does_not_hold_up_the_others() {
        let [bad, good] = ["bad", "good"].map(|table| ("d".to_owned(), table.to_owned()));
        let mut turns = Turns::default();
        turns.add(bad.clone());
        turns.add(good.clone());
        (1..FAILURES_MAX).for_each(|_| assert_eq!(turns.fail(), None));
        assert_eq!(turns.fail(), Some(&bad));
        assert_eq!(turns.next(), Some((&good, None)));
        turns.advance(None);
        assert_eq!(turns.next(), Some((&bad, None)));
    }

    #[test]
    fn tables_take_turns_and_are_read_again_only_after_a_change() {
        let name = |table: &str| ("d".to_owned(), table.to_owned());
        let mut turns = Turns::default();
        ["large", "small", "small"].map(name).into_iter().for_each(|name| turns.add(name));
        let mut read = Vec::new();
        while let Some((table, after)) = turns.next() {
            read.push((table.1.clone(), after.is_some()));
            turns.advance((table.1 == "large" && after.is_none()).then(Key::new));
            if read.len() == 1 {
                turns.add(name("large"));
            }
        }
        let expected = [
            ("large", false),
            ("small", false),
            ("large", true),
            ("large", false),
            ("large", true),
        ];
        assert_eq!(read, expected.map(|(table, goes_on)| (table.to_owned(), goes_on)));
    }
}
