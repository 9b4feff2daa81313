//! The way from a formatted log line to its file or pipe, on which no caller waits (rule T250).

use std::io::{self, Write};
use std::sync::mpsc::channel;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use spool::Spool;

use crate::Metrics;

/// Longest that the end of a process waits for its log.
const LAST_LINES_WITHIN: Duration = Duration::from_secs(2);

static SPOOL: OnceLock<Arc<Spool>> = OnceLock::new();

/// Queues each write as one line.
pub(crate) struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(spool) = SPOOL.get() {
            spool.add(line.to_vec());
        }
        // A panic may abort the process next.
        if std::thread::panicking() {
            flush();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts writing to `sink`, unless there is one already.
pub(crate) fn start(sink: impl Write + Send + 'static) -> anyhow::Result<()> {
    if SPOOL.get().is_some() {
        return Ok(());
    }
    let report = |lines| {
        tracing::warn!(lines, "log lines were dropped because the log was blocked or full");
    };
    let spool =
        Spool::start("log-writer", sink, report).context("cannot start the log's thread")?;
    SPOOL.get_or_init(|| spool);
    // SAFETY: the function lives as long as the process, and does not unwind.
    anyhow::ensure!(unsafe { libc::atexit(flush) } == 0, "cannot register the log's exit handler");
    Ok(())
}

extern "C" fn flush() {
    if let Some(spool) = SPOOL.get() {
        spool.flush(LAST_LINES_WITHIN);
    }
}

/// Writes why the process ends to standard error, after its log lines. A process that logs waits only briefly for
/// that, since it must end even if standard error is blocked.
#[doc(hidden)]
pub fn say_last(text: String) {
    let say = move || writeln!(io::stderr(), "{text}").unwrap_or_default();
    if SPOOL.get().is_none() {
        return say();
    }
    flush();
    let (sender, said) = channel();
    let say_and_tell = move || {
        say();
        sender.send(()).ok(); // the caller may have given up
    };
    if std::thread::Builder::new().spawn(say_and_tell).is_ok() {
        said.recv_timeout(LAST_LINES_WITHIN).ok();
    }
}

pub(crate) fn register(metrics: &Metrics) {
    let dropped = metrics
        .counter("log_lines_dropped", "Log lines dropped because the log was blocked or full");
    metrics.look_before_render(move || {
        let total = SPOOL.get().map_or(0, |spool| spool.dropped());
        dropped.inc_by(total.saturating_sub(dropped.get()));
    });
}
