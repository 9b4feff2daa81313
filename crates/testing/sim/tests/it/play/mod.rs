//! Many runs at once.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// Plays `seeds` on two threads; what each comes to is handed to `add`.
pub fn play<T: Send>(seeds: u64, play: impl Fn(u64) -> T + Sync, add: impl FnMut(T) + Send) {
    let (next, add) = (AtomicU64::new(1), Mutex::new(add));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed > seeds {
                        break;
                    }
                    let outcome = play(seed);
                    (add.lock().expect("no seed panics while it adds"))(outcome);
                }
            });
        }
    });
}
