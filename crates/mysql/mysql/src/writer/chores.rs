//! What a writer's daemon asks of its server: health checks, purging of binary logs, and `sixfold verify-volume`.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use daemon::HangDetector;
use daemon::maintenance::every;

use super::retention;
use crate::catalog::lock;
use crate::host::Host;
use crate::server::{Inspector, Reconnecting};
use crate::storage::Storage;
use crate::verify;

const LOOK_EVERY: Duration = Duration::from_millis(100);
const CHECK_EVERY: Duration = Duration::from_secs(1);
const PURGE_EVERY: Duration = Duration::from_secs(2);
/// Missing procedures are not defined at once, because a dump that is being loaded may bring them.
const DEFINE_AFTER: Duration = Duration::from_secs(5);

/// Any answer counts, an error too: a server that hangs gives none.
pub fn check_health(dir: &Path, vitals: &Mutex<HangDetector>, stop: &AtomicBool) {
    let mut session = Reconnecting::new(dir, None);
    every(stop, CHECK_EVERY, || {
        lock(vitals).asked();
        session.query("DO 0").ok();
        lock(vitals).answered();
    });
}

/// Answers `sixfold verify-volume`.
pub fn verify(host: &Host<'_>, storage: &Storage, inspector: &Inspector, stop: &AtomicBool) {
    match verify::listen(&host.config.dir) {
        Ok(listener) => every(stop, LOOK_EVERY, || {
            verify::answer(&listener, host, storage, inspector, &|| stop.load(Relaxed))
        }),
        Err(error) => tracing::warn!(%error, "verify-volume is not available"),
    }
}

pub fn purge_binlogs(host: &Host<'_>, storage: &Storage, stop: &AtomicBool) {
    let (dir, dialect) = (&host.config.dir, host.programs.dialect());
    let (mut session, mut defined) = (Reconnecting::new(dir, None), Instant::now());
    let mut pause = DEFINE_AFTER;
    every(stop, PURGE_EVERY, || {
        if retention::has_procedures(&mut session, dialect) {
            (defined, pause) = (Instant::now(), DEFINE_AFTER);
        } else if defined.elapsed() > pause {
            // Each attempt makes the replicas move.
            pause = pause.saturating_mul(8);
            defined = Instant::now();
            if let Err(error) = retention::define_procedures(&mut session, dialect) {
                tracing::warn!(%error, "cannot define mysql.rds_set_configuration");
            }
        }
        if let Err(error) = retention::purge(&mut session, dir, storage) {
            tracing::debug!(%error, "cannot purge binary logs");
        }
    });
}
