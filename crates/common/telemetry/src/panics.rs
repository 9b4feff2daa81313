//! What a panic does to a server process (rules T4 and T260), and how tests cause one.

use std::panic::PanicHookInfo;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use crate::jobs;

/// A panic in these sources ends the process, whichever job has called them.
const ESSENTIAL_SOURCES: [&str; 3] =
    ["storage/segstore/src/", "storage/protocol/src/", "storage/quorum/src/"];
/// The process ends after this long even if its log takes no more.
const REPORTED_WITHIN: Duration = Duration::from_secs(1);

/// Makes a panic in any thread end the process, after it was reported. Only backup, replication to other regions,
/// metrics and the name server are stopped and retried instead.
///
/// A thread that died half-way through its work has broken an invariant; a process without that
/// thread would answer as if it had not. Peers handle a dead process.
pub fn stop_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        let is_essential = info.location().is_some_and(|at| is_essential_source(at.file()));
        if let Some(job) = jobs::current().filter(|_| !is_essential) {
            return job.note_panic(&describe(info));
        }
        let deadline = || {
            std::thread::sleep(REPORTED_WITHIN);
            std::process::abort()
        };
        std::thread::Builder::new().spawn(deadline).ok(); // without it, only a blocked log delays the end
        report(info);
        tracing::error!(panic = %info, "aborting: a thread panicked");
        std::process::abort();
    }));
}

fn is_essential_source(file: &str) -> bool {
    ESSENTIAL_SOURCES.iter().any(|source| file.contains(source))
}

fn describe(info: &PanicHookInfo<'_>) -> String {
    let message = info.payload_as_str().unwrap_or("a panic");
    info.location().map_or_else(|| message.to_owned(), |at| format!("{at}: {message}"))
}

/// A place where a test can cause a panic. A release build has none.
///
/// # Panics
/// In a debug build, while the directory in `SIXFOLD_TEST_PANICS` has a file `POINT` or `POINT.PID`.
#[doc(hidden)]
pub fn panic_point(point: &str) {
    static DIR: LazyLock<Option<PathBuf>> =
        LazyLock::new(|| std::env::var_os("SIXFOLD_TEST_PANICS").map(PathBuf::from));
    if cfg!(debug_assertions)
        && let Some(dir) = &*DIR
    {
        let names = [point.to_owned(), format!("{point}.{}", std::process::id())];
        assert!(!names.iter().any(|name| dir.join(name).exists()), "injected panic at {point}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_essential_sources_exist() {
        let crates = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..");
        assert!(ESSENTIAL_SOURCES.iter().all(|source| crates.join(source).is_dir()));
        assert!(is_essential_source("crates/storage/protocol/src/writer/mod.rs"));
        assert!(!is_essential_source("crates/storage/backup/src/lib.rs"));
    }
}
