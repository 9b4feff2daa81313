//! Saves the WAL that a standby fails to receive while it is behind.
//!
//! - D223: only the startup process restarts a WAL receiver, and only once it has replayed all that it has. After a
//!   failover or a lost connection during a report, that may be hours later, when neither the writer nor the nodes'
//!   hot log has the WAL in between. So the daemon rebuilds each segment as soon as all of it is durable, and puts it
//!   into `pg_wal`, where the server finds it and later removes it.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use seam::worker::hold::Replay;
use types::Lsn;

use crate::replica::archive::Archive;
use crate::server::files::replace_file;

/// A WAL receiver that works has received something by then, if there is anything.
const RECEIVES_WITHIN: Duration = Duration::from_secs(1);

/// Tells the thread that saves segments when it is needed.
pub(super) struct Spool {
    /// The position up to which the server has the WAL.
    needs: SyncSender<Lsn>,
    /// How far the server had received when it last did so or needed nothing, and when.
    received: (u64, Instant),
}

impl Spool {
    /// Starts the thread, which writes nothing once `wanted` is gone.
    pub(super) fn start(archive: Arc<Archive>, wanted: Weak<()>) -> std::io::Result<Spool> {
        let (needs, needed) = sync_channel(0);
        let save = move || save_segments(&archive, &needed, &wanted);
        std::thread::Builder::new().name("spool".to_owned()).spawn(save)?;
        Ok(Spool { needs, received: (0, Instant::now()) })
    }

    /// Takes a look at the server.
    pub(super) fn note(&mut self, replay: &Replay, is_behind: bool) {
        if !is_behind || replay.received != self.received.0 {
            self.received = (replay.received, Instant::now());
        } else if self.received.1.elapsed() > RECEIVES_WITHIN {
            // A thread that is busy is told at the next look.
            self.needs.try_send(Lsn(replay.received.max(replay.replayed))).ok();
        }
    }
}

fn save_segments(archive: &Archive, needed: &Receiver<Lsn>, wanted: &Weak<()>) {
    let size = u64::from(archive.segment_size);
    let (mut next, mut failed) = (Lsn::ZERO, None);
    for has in needed {
        next = next.max(has);
        loop {
            match save(archive, next, wanted) {
                Ok(true) => next = Lsn((next.0 / size + 1) * size),
                Ok(false) => break,
                Err(error) => {
                    if failed.replace(next) != Some(next) {
                        let error = format!("{error:#}");
                        tracing::warn!(%next, error, "cannot save WAL for the catch-up; retrying");
                    }
                    std::thread::sleep(RECEIVES_WITHIN);
                    break;
                }
            }
        }
    }
}

/// Returns whether the segment that goes on from `has` is complete, and was still wanted.
fn save(archive: &Archive, has: Lsn, wanted: &Weak<()>) -> anyhow::Result<bool> {
    let Some((name, bytes)) = archive.complete_segment(has)? else { return Ok(false) };
    if wanted.strong_count() == 0 {
        return Ok(false);
    }
    replace_file(&archive.pgdata.join("pg_wal").join(&name), &bytes)?;
    tracing::debug!(name, "WAL segment saved for the catch-up");
    Ok(true)
}
