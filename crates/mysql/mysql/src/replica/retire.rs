//! What a server's sessions learn once it follows no more (rule M20).

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, Weak};
use std::time::Duration;

use mysql_seam::Board;

use crate::catalog::lock;
use crate::progress::Progress;
use crate::server::Reconnecting;

const LOOK_EVERY: Duration = Duration::from_millis(100);
const WAITERS: &str = "SELECT id FROM information_schema.processlist WHERE state LIKE 'Waiting in MASTER_GTID_WAIT%' \
                       OR state = 'Waiting for the slave SQL thread to advance position'";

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
            let waiters = session.query(WAITERS).unwrap_or_default().rows;
            for id in waiters.into_iter().flatten().flatten() {
                session.query(&format!("KILL QUERY {id}")).ok(); // it may have ended
            }
        }
    }
}
