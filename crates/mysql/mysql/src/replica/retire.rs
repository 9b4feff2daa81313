//! Keeps a server's sessions from waiting for its replay once it is replaced (rule `replay-yields`) or follows no more (rule M20).

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, Weak};
use std::time::{Duration, Instant};

use mysql_seam::Board;

use crate::catalog::lock;
use crate::progress::Progress;
use crate::server::Reconnecting;

const LOOK_EVERY: Duration = Duration::from_millis(100);
const WAITERS: &str = "SELECT id FROM information_schema.processlist WHERE state LIKE 'Waiting in MASTER_GTID_WAIT%' \
                       OR state = 'Waiting for the slave SQL thread to advance position'";
/// Replay may keep clients waiting for this long, so that DDL can wait for short statements.
const BLOCKING_MAX: Duration = Duration::from_secs(1);
const APPLIERS: &str = "SELECT id FROM information_schema.processlist \
                        WHERE user = 'system user' AND command IN ('Slave_SQL', 'Slave_worker')";
const BLOCKED_CLIENTS: &str = "SELECT id FROM information_schema.processlist WHERE user <> 'system user' AND time > 0 \
    AND (state LIKE 'Waiting for % lock' OR state = 'Waiting for table flush' \
    OR id IN (SELECT trx_mysql_thread_id FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'))";

/// Runs until the server has ended. What fails is tried again.
pub fn run(mut session: Reconnecting, progress: &Mutex<Progress>, board: &Board, alive: &Weak<()>) {
    let mut is_shown = false;
    while alive.strong_count() > 0 {
        std::thread::sleep(LOOK_EVERY);
        if !is_shown && lock(progress).stopped.is_some() {
            // It applies what it has been given, and then reports an unknown lag.
            is_shown = session.query("STOP SLAVE IO_THREAD").is_ok();
        }
        if board.closes_busy.load(Relaxed) {
            let waiters = ids(&mut session, WAITERS);
            kill(&mut session, "QUERY", &waiters);
        }
        end_blocking_replay(&mut session, progress);
    }
}

/// Replay that waits for one client's lock makes the others queue behind it. `STOP SLAVE` would wait too, so its threads are
/// killed. That rolls back what they have not committed.
fn end_blocking_replay(session: &mut Reconnecting, progress: &Mutex<Progress>) {
    let is_stuck = {
        let progress = lock(progress);
        progress.is_replaced && progress.stuck_for(Instant::now()) > BLOCKING_MAX
    };
    let appliers = if is_stuck { ids(session, APPLIERS) } else { Vec::new() };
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
