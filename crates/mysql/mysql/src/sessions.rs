//! The server's side of the `insight` crate: samples through the daemon's own session (rule M14), and the log files.

mod statement_text;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use insight::{COMMIT_QUORUM, CPU, STORAGE_READ, Sample, Sampler, Session};
use telemetry::Metrics;

use crate::catalog::lock;
use crate::dialect;
use crate::host::Shared;
use crate::layout::RUN;
use crate::server::Reconnecting;

const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// With more waiters the holders are not looked for, because the server lists every pair in a row's queue.
const ROW_WAITERS_MAX: u64 = 64;

/// Starts sampling the instance in this directory; returns the routes that serve the result.
pub fn start(dir: &Path, metrics: &Metrics, shared: Arc<Shared>) -> anyhow::Result<axum::Router> {
    let (own, mut current) = (dir.to_owned(), None);
    let sampler = Sampler::start(dir, metrics, move || {
        let number = lock(&shared.replica)
            .as_ref()
            .filter(|(progress, _)| progress.strong_count() > 0)
            .and_then(|(_, number)| *number);
        current.take_if(|(known, _)| *known != number);
        let (_, session) = current
            .get_or_insert_with(|| (number, Reconnecting::new(&own, number).within(ANSWER_WITHIN)));
        take(session, &shared)
    })?;
    Ok(insight::routes(sampler, dir, log_files))
}

fn pairs(session: &mut Reconnecting, query: &str) -> anyhow::Result<BTreeMap<String, u64>> {
    let pair = |row: Vec<Option<String>>| {
        let [name, value] = row.try_into().ok()?;
        Some((name?, value.and_then(|value| value.parse().ok()).unwrap_or(0)))
    };
    Ok(session.query(query)?.rows.into_iter().filter_map(pair).collect())
}

fn take(session: &mut Reconnecting, shared: &Shared) -> anyhow::Result<Sample> {
    lock(&shared.servers).retain(|(_, board)| board.strong_count() > 0);
    let servers = lock(&shared.servers).clone();
    let is_fetching = |thread: u32| {
        let mut boards = servers.iter().filter_map(|(_, board)| board.upgrade());
        boards
            .any(|board| board.fetch_mark(thread).is_some_and(|mark| mark.load(Relaxed) == thread))
    };
    let sql = &dialect::of(*lock(&shared.flavor)).sql;
    let counts = pairs(session, sql.counts)?;
    let count = |name: &str| counts.get(name).copied().unwrap_or(0);
    let row_waiters = count("INNODB_ROW_LOCK_CURRENT_WAITS");
    let holders = if (1..=ROW_WAITERS_MAX).contains(&row_waiters) {
        pairs(session, sql.row_locks)?
    } else {
        BTreeMap::new()
    };
    let describe = |row: Vec<Option<String>>| {
        let fields: [Option<String>; 6] = row.try_into().ok()?;
        let [id, thread, client, state, milliseconds, statement] =
            fields.map(Option::unwrap_or_default);
        let wait = match wait(&state) {
            _ if holders.contains_key(&id) => "Lock:row".to_owned(),
            _ if thread.parse().is_ok_and(|thread| thread != 0 && is_fetching(thread)) => {
                STORAGE_READ.to_owned()
            }
            wait if wait == CPU && row_waiters > ROW_WAITERS_MAX => "Lock:row".to_owned(),
            wait => wait,
        };
        Some(Session {
            blocked_by: Vec::from_iter(
                wait.starts_with("Lock:").then(|| holders.get(&id).copied().unwrap_or(0)),
            ),
            id: id.parse().ok()?,
            client,
            wait: (!statement.is_empty()).then_some(wait),
            statement: statement_text::read(&from_hex(&statement)?),
            seconds: milliseconds.parse::<f64>().ok()?.round() / 1e3,
        })
    };
    let reads = count("INNODB_BUFFER_POOL_READS");
    Ok(Sample {
        sessions: session.query(sql.sessions)?.rows.into_iter().filter_map(describe).collect(),
        processes: servers.iter().map(|(pid, _)| *pid).collect(),
        connections: count("THREADS_CONNECTED"),
        connections_max: count("MAX_CONNECTIONS"),
        transaction_id_age: None,
        buffers: [(0, [count("INNODB_BUFFER_POOL_READ_REQUESTS").saturating_sub(reads), reads])]
            .into(),
    })
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte).collect()
}

/// By a thread's state in the process list.
fn wait(state: &str) -> String {
    match (state, state.strip_prefix("Waiting for ")) {
        ("Commit" | "Commit implicit" | "waiting for handler commit", _) => {
            COMMIT_QUORUM.to_owned()
        }
        ("User lock", _) => "Lock:user".to_owned(),
        ("User sleep", _) => "Timeout:Sleep".to_owned(),
        ("Writing to net" | "Sending to client", _) => "Client:Write".to_owned(),
        (_, Some(what)) => what
            .strip_suffix(" lock")
            .map_or_else(|| format!("Wait:{what}"), |lock| format!("Lock:{lock}")),
        _ => CPU.to_owned(),
    }
}

/// The server's errors go to the daemon's own log.
fn log_files(dir: &Path) -> Vec<(String, PathBuf)> {
    let files = [
        ("audit/audit.log", "audit.log"),
        ("general/mysql-general.log", "general.log"),
        ("slowquery/mysql-slowquery.log", "slow.log"),
    ];
    files.map(|(name, file)| (name.to_owned(), dir.join(RUN).join(file))).into()
}
