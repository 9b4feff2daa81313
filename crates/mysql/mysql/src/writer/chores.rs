//! What a writer's daemon asks of its server: health checks, purging of binary logs, and `sixfold verify-volume`.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use daemon::HangDetector;
use daemon::maintenance::every;

use crate::catalog::lock;
use crate::host::Host;
use crate::server::Reconnecting;
use crate::storage::Storage;
use crate::verify;

const LOOK_EVERY: Duration = Duration::from_millis(100);
const CHECK_EVERY: Duration = Duration::from_secs(1);
const PURGE_EVERY: Duration = Duration::from_secs(2);
/// Binary log kept for replicas that reconnect, and the most files for that.
const BINLOG_BYTES_KEPT: u64 = 8 << 20;
const BINLOG_FILES_MAX: usize = 16;

/// Any answer counts, an error too: a server that hangs gives none.
pub fn check_health(dir: &Path, vitals: &Mutex<HangDetector>, stop: &AtomicBool) {
    let mut session = Reconnecting::new(dir);
    every(stop, CHECK_EVERY, || {
        lock(vitals).asked();
        session.query("DO 0").ok();
        lock(vitals).answered();
    });
}

/// Purges binary logs, and answers `sixfold verify-volume`.
pub fn run(host: &Host<'_>, storage: &Storage, stop: &AtomicBool) {
    let dir = &host.config.dir;
    let listener = verify::listen(dir)
        .inspect_err(|error| tracing::warn!(%error, "verify-volume is not available"));
    let (mut session, mut purged) = (Reconnecting::new(dir), Instant::now());
    every(stop, LOOK_EVERY, || {
        if let Ok(listener) = &listener {
            verify::answer(listener, dir, storage, &|| stop.load(Relaxed));
        }
        if purged.elapsed() > PURGE_EVERY && !host.settings.expires_binlogs() {
            purged = Instant::now();
            if let Err(error) = purge_binlogs(&mut session) {
                tracing::debug!(%error, "cannot purge binary logs");
            }
        }
    });
}

/// The server keeps a file that recovery or a connected replica still needs.
fn purge_binlogs(session: &mut Reconnecting<'_>) -> Result<(), mywire::Error> {
    let files = session.query("SHOW BINARY LOGS")?.rows;
    let mut bytes = 0;
    for (index, file) in files.iter().enumerate().skip(1).rev() {
        let [Some(name), Some(size), ..] = &file[..] else { break };
        bytes += size.parse().unwrap_or(0u64);
        if bytes >= BINLOG_BYTES_KEPT || files.len() - index >= BINLOG_FILES_MAX {
            return session
                .query(&format!("PURGE BINARY LOGS TO {}", mywire::quote(name)))
                .map(drop);
        }
    }
    Ok(())
}
