//! Makes several blocking requests at once, each on a thread.

use std::sync::{Mutex, MutexGuard, PoisonError};

use telemetry::jobs::inherit;

/// Does `work` for each item, up to `width` at once. The first error, in the items' order, ends it.
pub(crate) fn in_parallel<I: Send, T: Send>(
    width: usize,
    items: Vec<I>,
    work: impl Fn(I) -> anyhow::Result<T> + Sync,
) -> anyhow::Result<Vec<T>> {
    let width = width.min(items.len());
    let done = Mutex::new(Vec::from_iter(items.iter().map(|_| None)));
    let waiting = Mutex::new(items.into_iter().enumerate());
    let next = || lock(&waiting).next();
    on_threads(width, &|| {
        while let Some((at, item)) = next() {
            let outcome = work(item);
            if outcome.is_err() {
                lock(&waiting).by_ref().for_each(drop);
            }
            lock(&done)[at] = Some(outcome);
        }
    });
    done.into_inner().unwrap_or_else(PoisonError::into_inner).into_iter().flatten().collect()
}

/// Not generic, so that the threads' code is compiled once.
fn on_threads(width: usize, run: &(dyn Fn() + Sync)) {
    std::thread::scope(|scope| {
        // With fewer threads it only takes longer.
        let start = |_| std::thread::Builder::new().spawn_scoped(scope, inherit(run)).ok();
        let threads: Vec<_> = (1..width).filter_map(start).collect();
        run();
        for thread in threads {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        }
    });
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
