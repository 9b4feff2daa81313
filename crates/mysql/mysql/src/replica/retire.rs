//! Keeps a server's sessions from waiting for its replay once it is replaced (rule `replay-yields`) or follows no more (rule M20).

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, Weak};
use std::time::{Duration, Instant};

use mysql_seam::Board;

use crate::catalog::lock;
use crate::dialect::Reader;
use crate::progress::Progress;
use crate::server::Reconnecting;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Replay may keep clients waiting for this long, so that DDL can wait for short statements.
const BLOCKING_MAX: Duration = Duration::from_secs(1);
const BLOCKED_CLIENTS: &str = "SELECT id FROM information_schema.processlist WHERE user <> 'system user' AND time > 0 \
    AND (state LIKE 'Waiting for % lock' OR state = 'Waiting for table flush' \
    OR id IN (SELECT trx_mysql_thread_id FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'))";

/// Runs until the server has ended. What fails is tried again.
pub fn run(
    mut session: Reconnecting,
    reader: &Reader,
    progress: &Mutex<Progress>,
    board: &Board,
    alive: &Weak<()>,
) {
    let mut is_shown = false;
    while alive.strong_count() > 0 {
        std::thread::sleep(LOOK_EVERY);
        if !is_shown && lock(progress).stopped.is_some() {
            // It applies what it has been given, and then reports an unknown lag.
            is_shown = session.query(reader.stop_reading).is_ok();
        }
        if board.closes_busy.load(Relaxed) {
            let waiters = ids(&mut session, reader.waiters);
            kill(&mut session, "QUERY", &waiters);
        }
        end_blocking_replay(&mut session, reader, progress);
    }
}

/// Replay that waits for one client's lock makes the others queue behind it. `STOP SLAVE` would wait too, so its threads are
/// killed. That rolls back what they have not committed.
fn end_blocking_replay(session: &mut Reconnecting, reader: &Reader, progress: &Mutex<Progress>) {
    let is_stuck = {
        let progress = lock(progress);
        progress.is_replaced && progress.stuck_for(Instant::now()) > BLOCKING_MAX
    };
    let appliers = if is_stuck { ids(session, reader.appliers) } else { Vec::new() };
    if !appliers.is_empty() && !ids(session, BLOCKED_CLIENTS).is_empty() {
        tracing::info!(
            "stopping the replay of a replaced server, because its clients wait behind it"
        );
        lock(progress).stop("its replay was blocking clients".to_owned(), Instant::now());
        kill(session, "CONNECTION", &appliers);
    }
}

fn ids(session: &mut Reconnecting, query: &str) -> Vec<String> {
    session.query(query).unwrap_or_default().rows.into_iter().flatten().flatten().collect()
}

fn kill(session: &mut Reconnecting, what: &str, ids: &[String]) {
    for id in ids {
        session.query(&format!("KILL {what} {id}")).ok(); // it may have ended
    }
}
