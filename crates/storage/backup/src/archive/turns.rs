//! Which of a node's backup tasks may run at once. That bounds their memory, however many volumes there are (rule B24).

use std::sync::{Condvar, Mutex, PoisonError};

use super::incremental::Lane;
use crate::bucket::lock;

/// Bytes of log objects that are uploaded at once. A larger one goes alone.
const UPLOAD_BYTES_MAX: u64 = 8 << 20;

#[derive(Default)]
struct Queue {
    /// Tickets that were handed out, and that were admitted.
    issued: u64,
    admitted: u64,
    load: u64,
}

/// Admits tasks in the order in which they came, up to a limit on their load.
#[derive(Default)]
pub(super) struct Gate {
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl Gate {
    pub fn pass<T>(&self, (load, limit): (u64, u64), work: impl FnOnce() -> T) -> T {
        let mut queue = lock(&self.queue);
        let ticket = queue.issued;
        queue.issued += 1;
        let waits = |queue: &mut Queue| {
            queue.admitted < ticket || (queue.load > 0 && queue.load + load > limit)
        };
        queue = self.changed.wait_while(queue, waits).unwrap_or_else(PoisonError::into_inner);
        queue.admitted += 1;
        queue.load += load;
        drop(queue);
        self.changed.notify_all();
        let _admitted = Admitted(self, load);
        work()
    }
}

/// Gives its load back, also after a panic.
struct Admitted<'a>(&'a Gate, u64);

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        lock(&self.0.queue).load -= self.1;
        self.0.changed.notify_all();
    }
}

/// See the module's description.
#[derive(Default)]
pub(super) struct Turns {
    uploads: Gate,
    collections: Gate,
}

impl Turns {
    /// Does the work of a task when its turn has come. `bytes` is the size of an upload.
    pub fn take<T>(&self, (lane, bytes): (Lane, u64), work: impl FnOnce() -> T) -> T {
        match lane {
            Lane::Upload => self.uploads.pass((bytes, UPLOAD_BYTES_MAX), work),
            Lane::Collect => self.collections.pass((1, 1), work),
            Lane::Publish | Lane::Poll | Lane::Save | Lane::Page => work(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

    use super::*;

    #[test]
    fn uploads_overlap_up_to_the_limit_and_a_larger_one_goes_alone() {
        let (turns, running, pairs) = (Turns::default(), AtomicU64::new(0), Barrier::new(2));
        let upload = || {
            assert!(running.fetch_add(1, SeqCst) < 2);
            pairs.wait();
            running.fetch_sub(1, SeqCst);
        };
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| turns.take((Lane::Upload, UPLOAD_BYTES_MAX / 2), upload));
            }
        });
        assert_eq!(turns.take((Lane::Upload, 2 * UPLOAD_BYTES_MAX), || 1), 1);
    }
}
