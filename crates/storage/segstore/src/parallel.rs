//! Waiting for several requests to an object store at once.

use std::sync::Mutex;
use std::thread;

use crate::error::StoreError;
use crate::sync::lock;

const THREADS_MAX: usize = 16;

/// Calls `work` for each item, on several threads. The results are in the items' order.
pub(crate) fn each<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<R, StoreError> + Sync,
) -> Result<Vec<R>, StoreError> {
    let (todo, done) = (Mutex::new(items.iter().enumerate()), Mutex::new(Vec::new()));
    let next = || lock(&todo).next();
    let run = || {
        while let Some((at, item)) = next() {
            let result = work(item);
            if result.is_err() {
                lock(&todo).by_ref().for_each(drop);
            }
            lock(&done).push((at, result));
        }
    };
    thread::scope(|scope| {
        for _ in 1..items.len().min(THREADS_MAX) {
            // Without another thread this one does the work.
            drop(thread::Builder::new().name("fetch".to_owned()).spawn_scoped(scope, run));
        }
        run();
    });
    let mut done = std::mem::take(&mut *lock(&done));
    done.sort_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, result)| result).collect()
}
