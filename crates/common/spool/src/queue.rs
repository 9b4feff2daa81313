//! The queue and its writer (rules P250 to P252). The lock is never held while the sink is written.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const QUEUED_BYTES_MAX: usize = 4 << 20;

/// A queue of lines for one sink. Its thread lasts as long as the process.
#[derive(Debug, Default)]
pub struct Spool {
    state: Mutex<State>,
    added: Condvar,
    finished: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Lines ever queued, and those of them that were written or refused.
    queued: u64,
    finished: u64,
    /// When the write that is under way began.
    writing_since: Option<Instant>,
    dropped: u64,
    /// Of those, the lines that were reported.
    reported: u64,
}

impl Spool {
    /// Starts the thread. It calls `report` with the number of newly dropped lines once the sink has caught up;
    /// `report` may add lines.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub fn start(
        name: &str,
        sink: impl Write + Send + 'static,
        report: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Arc<Spool>> {
        let spool = Arc::new(Spool::default());
        let shared = Arc::clone(&spool);
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || shared.drain(sink, report))?;
        Ok(spool)
    }

    /// Queues a line, or drops it if the queue is full.
    pub fn add(&self, line: Vec<u8>) {
        let mut state = self.lock();
        if state.bytes >= QUEUED_BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.queued += 1;
        state.lines.push_back(line);
        drop(state);
        self.added.notify_one();
    }

    /// Waits until the lines added so far have reached the sink, for at most `limit`. Returns whether they have.
    pub fn flush(&self, limit: Duration) -> bool {
        let state = self.lock();
        let stuck_for = state.writing_since.map_or(Duration::ZERO, |since| since.elapsed());
        let (goal, limit) = (state.queued, limit.saturating_sub(stuck_for));
        let waited = self.finished.wait_timeout_while(state, limit, |state| state.finished < goal);
        waited.unwrap_or_else(PoisonError::into_inner).0.finished >= goal
    }

    /// Lines dropped so far.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn drain(&self, mut sink: impl Write, report: impl Fn(u64)) {
        loop {
            let is_written = sink.write_all(&self.next_line()).is_ok();
            let unreported = self.finish_line(is_written);
            if unreported > 0 {
                report(unreported);
            }
        }
    }

    fn next_line(&self) -> Vec<u8> {
        let mut state = self.lock();
        loop {
            if let Some(line) = state.lines.pop_front() {
                state.bytes -= line.len();
                state.writing_since = Some(Instant::now());
                return line;
            }
            state = self.added.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Returns the number of dropped lines that are to be reported now.
    fn finish_line(&self, is_written: bool) -> u64 {
        let mut state = self.lock();
        state.writing_since = None;
        state.finished += 1;
        state.dropped += u64::from(!is_written);
        self.finished.notify_all();
        if !is_written || !state.lines.is_empty() {
            return 0;
        }
        let unreported = state.dropped - state.reported;
        state.reported = state.dropped;
        unreported
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::sync::mpsc::channel;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    fn line(number: u64) -> Vec<u8> {
        format!("{number:0>1023}\n").into_bytes()
    }

    #[test]
    fn a_full_pipe_blocks_no_caller_and_every_line_is_written_in_order_or_counted() {
        let (reader, writer) = io::pipe().expect("a pipe");
        let (report, reported) = channel();
        let report = move |lines| report.send(lines).expect("the test waits");
        let spool = Spool::start("test", writer, report).expect("a thread");
        let total = 10_000;
        (0..total).for_each(|number| spool.add(line(number)));
        assert!(!spool.flush(Duration::from_millis(50)));
        let dropped = spool.dropped();
        assert!((4_000..6_000).contains(&dropped), "{dropped} lines of 1 KiB were dropped");
        let lines = BufReader::new(reader).lines().take((total - dropped) as usize);
        let numbers: Vec<u64> =
            lines.map(|line| line.expect("read").parse().expect("a whole line")).collect();
        assert!(numbers.is_sorted_by(|a, b| a < b) && numbers[4_000] == 4_000);
        assert_eq!(reported.recv_timeout(PATIENCE), Ok(dropped));
        assert!(spool.flush(PATIENCE));
    }

    /// Refuses empty lines.
    struct Picky;

    impl Write for Picky {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if bytes == b"\n" { Err(io::ErrorKind::StorageFull.into()) } else { Ok(bytes.len()) }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn refused_lines_are_reported_when_the_sink_works_again() {
        let (report, reported) = channel();
        let report = move |lines| report.send(lines).expect("the test waits");
        let spool = Spool::start("test", Picky, report).expect("a thread");
        (0..3).for_each(|_| spool.add(b"\n".to_vec()));
        assert!(spool.flush(PATIENCE) && reported.try_recv().is_err());
        spool.add(line(1));
        assert_eq!(reported.recv_timeout(PATIENCE), Ok(3));
    }
}
