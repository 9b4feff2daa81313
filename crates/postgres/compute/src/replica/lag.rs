//! How far behind its writer a replica is: from a commit there to its being visible here.
//!
//! No clocks are compared, and idle is not taken for fast. The writer is asked for the end of what is
//! durable; the time from the question until the replay has reached it is the lag. While that takes, the
//! lag is at least so long. When the writer does not answer it is not known. A replica that is seconds behind
//! reports the age of the oldest WAL that it has not replayed, if that is more (D227).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use prometheus_client::metrics::gauge::Gauge;
use registry::Hold;
use types::{Lsn, REPLICA_PROMOTION_BYTES_MAX};

use crate::relay::allowlist;
use crate::replica::feed::Feed;
use crate::replica::heartbeat::Pulse;
use crate::replica::log::ReplicaLog;
use crate::replica::origin;
use crate::server::process::ask;

const MEASURE_EVERY: Duration = Duration::from_millis(250);
/// Between two looks at the replay.
const GLANCE: Duration = Duration::from_millis(1);
/// A lag longer than this is shown while it lasts.
const SHOW_AFTER: Duration = Duration::from_millis(100);
/// From here on, a hold's coarse age counts, and replay is looked at less often.
const LONG_LAG: Duration = Duration::from_secs(2);
const WAL_PAGE: u64 = 8192;
/// After that nobody knows how far the writer is.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// Measures until it is dropped. Nobody waits for its thread.
#[derive(Debug)]
pub struct LagMeter {
    stop: Arc<AtomicBool>,
}

struct Measuring {
    pulse: Arc<Pulse>,
    log: Arc<ReplicaLog>,
    feed: Option<Arc<Feed>>,
    gauge: Gauge,
    stop: Arc<AtomicBool>,
}

impl LagMeter {
    /// Starts the thread; `gauge` shows milliseconds, or -1 for unknown.
    ///
    /// # Errors
    /// When it cannot be had.
    pub fn start(
        pulse: Arc<Pulse>,
        log: Arc<ReplicaLog>,
        gauge: Gauge,
    ) -> std::io::Result<LagMeter> {
        LagMeter::start_with(pulse, log, None, gauge)
    }

    /// The same. While `feed` runs, the lag is that behind the volume.
    pub(super) fn start_with(
        pulse: Arc<Pulse>,
        log: Arc<ReplicaLog>,
        feed: Option<Arc<Feed>>,
        gauge: Gauge,
    ) -> std::io::Result<LagMeter> {
        let stop = Arc::new(AtomicBool::new(false));
        let measuring = Measuring { pulse, log, feed, gauge, stop: Arc::clone(&stop) };
        std::thread::Builder::new().name("lag".to_owned()).spawn(move || measuring.run())?;
        Ok(LagMeter { stop })
    }
}

impl Drop for LagMeter {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

impl Measuring {
    fn run(&self) {
        let mut session: Option<(String, postgres::Client)> = None;
        while !self.stop.load(Ordering::SeqCst) {
            if let Some(feed) = self.feed.as_ref().filter(|feed| feed.is_running()) {
                session = None;
                self.show(
                    feed.durable().and_then(|durable| self.wait_for(durable, Instant::now())),
                );
                std::thread::sleep(MEASURE_EVERY);
                continue;
            }
            let relay = self.pulse.writer().map(|writer| writer.relay);
            crate::forwarding::follow_relay(relay.clone());
            if session.as_ref().map(|(of, _)| of) != relay.as_ref() {
                session = relay.and_then(|at| Some((at.clone(), connect(at)?)));
            }
            let measured =
                session.take().and_then(|(of, writer)| Some((of, self.measure(writer)?)));
            self.show(measured.as_ref().map(|(_, (_, lag))| *lag));
            session = measured.map(|(of, (writer, _))| (of, writer));
            std::thread::sleep(MEASURE_EVERY);
        }
    }

    fn show(&self, lag: Option<Duration>) {
        // Without a writer, a replica that only lacks the last records stays in the reader endpoint.
        let counts = |hold: &Hold| {
            lag.is_some() || hold.is_held_up() || hold.behind_bytes > REPLICA_PROMOTION_BYTES_MAX
        };
        let age =
            self.pulse.hold().filter(counts).map(|hold| Duration::from_millis(hold.behind_ms));
        let lag = lag.max(age.filter(|age| *age >= LONG_LAG));
        let lag = lag.map(|lag| u64::try_from(lag.as_millis()).unwrap_or(u64::MAX));
        self.pulse.set(|beat| beat.lag_ms = lag);
        self.gauge.set(lag.map_or(-1, u64::cast_signed));
    }

    /// Gives the session back with the lag, if the writer answers.
    fn measure(&self, writer: postgres::Client) -> Option<(postgres::Client, Duration)> {
        let first = Instant::now();
        let mut began = first;
        let (mut writer, mut durable) = durable(writer)?;
        // At a page's end it may be within a record of which the rest is not durable: no commit is. That may last.
        while durable.0.is_multiple_of(WAL_PAGE) {
            if self.stop.load(Ordering::SeqCst) {
                return None;
            }
            let soon = first.elapsed() < SHOW_AFTER;
            std::thread::sleep(if soon { GLANCE } else { MEASURE_EVERY });
            began = Instant::now();
            (writer, durable) = self::durable(writer)?;
        }
        Some((writer, self.wait_for(durable, began)?))
    }

    /// The time from `began` until replay has reached `durable`.
    fn wait_for(&self, durable: Lsn, began: Instant) -> Option<Duration> {
        while self.log.replayed() < durable {
            if self.stop.load(Ordering::SeqCst) {
                return None;
            }
            if began.elapsed() > SHOW_AFTER {
                self.show(Some(began.elapsed()));
            }
            std::thread::sleep(if began.elapsed() < LONG_LAG { GLANCE } else { SHOW_AFTER });
        }
        Some(began.elapsed())
    }
}

fn connect(relay: String) -> Option<postgres::Client> {
    in_time(move || origin::connect(&relay))
}

/// The end of what the writer has made durable.
fn durable(mut writer: postgres::Client) -> Option<(postgres::Client, Lsn)> {
    in_time(move || {
        let rows = origin::rows(&mut writer, allowlist::DURABLE)?;
        let durable = rows.first().and_then(|row| row.first()?.parse().ok());
        Ok((writer, durable.context("no position")?))
    })
}

/// A writer that hangs, or whose host is gone, never says so.
fn in_time<T: Send + 'static>(
    question: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> Option<T> {
    let asked = Instant::now();
    ask(question, &|| asked.elapsed() > ANSWERS_WITHIN).ok()
}
