//! Which writers speak to this node, and since when one does not. The control plane is told: a writer that
//! all nodes have lost is lost, whatever becomes of its heartbeats.
//!
//! One that dies hangs up, which is told at once; one that hangs or is cut off only falls silent.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant};

use registry::WriterHeard;
use types::{Epoch, VolumeId};

use crate::requester::ConnectionId;

/// A writer that has hung up is told of for so long.
const TOLD_FOR: Duration = Duration::from_secs(60);

/// The newest writer of each volume.
#[derive(Debug, Default)]
pub(crate) struct Writers {
    heard: Mutex<BTreeMap<VolumeId, Heard>>,
    /// Whether one has hung up since the control plane was told.
    news: AtomicBool,
    /// Whether the log loop waits for writers now, and whether it has since the control plane was told.
    listens: AtomicBool,
    listened: AtomicBool,
    /// The thread that tells it.
    teller: OnceLock<Thread>,
}

#[derive(Debug)]
struct Heard {
    epoch: Epoch,
    at: Instant,
    /// Its connection; none once it has ended.
    line: Option<ConnectionId>,
}

impl Writers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Heard>> {
        env::lock(&self.heard)
    }

    /// The thread to wake when a writer has hung up.
    pub(crate) fn teller_is(&self, thread: Thread) {
        self.teller.get_or_init(|| thread);
    }

    /// Whether the log loop waits for what writers may say, from now on.
    pub(crate) fn listen(&self, listens: bool) {
        if self.listens.swap(listens, Ordering::Relaxed) {
            self.listened.store(true, Ordering::Relaxed);
        }
    }

    /// Whether it has at some time since this was asked last. If not, a writer's silence is no fault of the writer.
    pub(crate) fn has_listened(&self) -> bool {
        self.listened.swap(false, Ordering::Relaxed) || self.listens.load(Ordering::Relaxed)
    }

    /// A writer of this epoch has spoken on a line.
    pub(crate) fn spoke(&self, line: ConnectionId, volume: VolumeId, epoch: Epoch, now: Instant) {
        let mut heard = self.lock();
        let newest = heard.entry(volume).or_insert(Heard { epoch, at: now, line: None });
        if epoch >= newest.epoch {
            *newest = Heard { epoch, at: now, line: Some(line) };
        }
    }

    /// Something without an epoch was said on a line: by its writer, if it has one.
    pub(crate) fn asked(&self, line: ConnectionId, volume: VolumeId, now: Instant) {
        let mut heard = self.lock();
        if let Some(writer) = heard.get_mut(&volume).filter(|writer| writer.line == Some(line)) {
            writer.at = now;
        }
    }

    /// A line has ended.
    pub(crate) fn hung_up(&self, line: ConnectionId) {
        let mut heard = self.lock();
        let of_line = heard.values_mut().filter(|writer| writer.line == Some(line));
        if of_line.map(|writer| writer.line = None).count() > 0 {
            self.news.store(true, Ordering::Release);
            self.teller.get().inspect(|thread| thread.unpark());
        }
    }

    /// Whether there is something that the control plane should hear at once.
    pub(crate) fn is_news(&self) -> bool {
        self.news.load(Ordering::Acquire)
    }

    /// What the control plane is told.
    pub(crate) fn tell(&self, now: Instant) -> Vec<WriterHeard> {
        self.news.store(false, Ordering::Release);
        let ago = |at: Instant| now.saturating_duration_since(at);
        let mut heard = self.lock();
        heard.retain(|_, writer| writer.line.is_some() || ago(writer.at) < TOLD_FOR);
        let told = heard.iter().map(|(volume, writer)| WriterHeard {
            volume: *volume,
            epoch: writer.epoch.0,
            heard_ms_ago: u64::try_from(ago(writer.at).as_millis()).unwrap_or(u64::MAX),
            connected: writer.line.is_some(),
        });
        told.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_that_is_stuck_in_one_turn_has_not_listened() {
        let writers = Writers::default();
        writers.listen(true);
        assert!(writers.has_listened() && writers.has_listened(), "it sleeps");
        writers.listen(false);
        assert!(writers.has_listened(), "it is busy");
        assert!(!writers.has_listened());
    }

    #[test]
    fn the_newest_writer_is_told_of_until_it_has_been_gone_for_long() {
        let (writers, volume, begun) = (Writers::default(), VolumeId(7), Instant::now());
        let at = |ms| begun + Duration::from_millis(ms);
        let told = |ms| {
            let told = writers.tell(at(ms)).into_iter();
            told.map(|one| (one.epoch, one.heard_ms_ago, one.connected)).collect::<Vec<_>>()
        };
        writers.spoke(1, volume, Epoch(5), at(0));
        writers.asked(1, volume, at(100));
        writers.asked(9, volume, at(150)); // a reader's line
        assert_eq!(told(200), [(5, 100, true)]);
        writers.spoke(2, volume, Epoch(6), at(300));
        writers.spoke(1, volume, Epoch(5), at(400)); // the one before, too late
        writers.hung_up(1);
        assert!(!writers.is_news(), "its successor is still there");
        assert_eq!(told(400), [(6, 100, true)]);
        writers.hung_up(2);
        assert!(writers.is_news());
        assert_eq!(told(500), [(6, 200, false)]);
        assert!(!writers.is_news());
        assert!(told(60_300).is_empty());
    }
}
