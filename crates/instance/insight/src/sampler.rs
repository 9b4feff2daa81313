//! The thread that takes a sample every second (rule I1).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::Context as _;
use env::lock;
use telemetry::Metrics;

use crate::cpu::{self, Meter};
use crate::history::{self, RETENTION_SECONDS, Writer};
use crate::metrics::Exported;
use crate::period::{Lock, PERIOD_SECONDS, Period};
use crate::report;
use crate::sample::Sample;

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
const STATEMENTS_KEPT: usize = 16;
/// A lock that was seen this recently still blocks.
const CURRENT_SECONDS: u64 = 3;
/// The counts of dropped databases are forgotten when there are so many.
const COUNTS_MAX: usize = 10_000;

/// The history of one instance.
#[derive(Debug)]
pub struct Sampler {
    dir: PathBuf,
    /// The period that is not on disk yet, and the locks of its last sample.
    current: Mutex<(Period, Vec<Lock>)>,
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

impl Sampler {
    /// Calls `take` for as long as this process lives. That fails while there is no server.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub fn start(
        instance: &Path,
        metrics: &Metrics,
        take: impl FnMut() -> anyhow::Result<Sample> + Send + 'static,
    ) -> anyhow::Result<Arc<Sampler>> {
        let dir = instance.join("insight");
        let current = Mutex::new((history::unfinished(&dir).unwrap_or_default(), Vec::new()));
        let sampler = Arc::new(Sampler { dir, current });
        let (own, exported) = (Arc::clone(&sampler), Exported::new(metrics));
        let thread = std::thread::Builder::new().name("sampler".to_owned());
        thread.spawn(move || own.run(take, &exported)).context("cannot start a thread")?;
        Ok(sampler)
    }

    fn run(&self, mut take: impl FnMut() -> anyhow::Result<Sample>, exported: &Exported) {
        let (mut writer, mut meter, mut counts) =
            (Writer::default(), Meter::default(), BTreeMap::new());
        let mut begun = Instant::now();
        loop {
            std::thread::sleep(SAMPLE_EVERY.saturating_sub(begun.elapsed()));
            begun = Instant::now();
            let (taken, time) =
                (take().inspect_err(|error| tracing::trace!("no sample: {error:#}")), now());
            let one = taken.map_or_else(
                |_| Period::default(),
                |sample| {
                    meter.measure(&sample.processes);
                    let mut one = Period::of(time, &sample);
                    one.figures.cpu_percent = cpu::own_percent();
                    [one.figures.buffer_hits, one.figures.buffer_reads] =
                        growth(&mut counts, sample.buffers);
                    one
                },
            );
            exported.show_sample(&one);
            let (period, blocked) = &mut *lock(&self.current);
            if period.time / PERIOD_SECONDS != time / PERIOD_SECONDS {
                let mut finished = std::mem::replace(period, Period { time, ..Period::default() });
                finished.trim(STATEMENTS_KEPT);
                exported.show_statements(&finished);
                if finished.figures.samples > 0
                    && let Err(error) = writer.append(&self.dir, finished)
                {
                    tracing::debug!(%error, "cannot save the sampled sessions");
                }
            }
            blocked.clone_from(&one.locks);
            let is_idle = one.statements.is_empty();
            period.add(one);
            if !is_idle {
                let mut short = period.clone();
                short.trim(STATEMENTS_KEPT);
                history::save_unfinished(&self.dir, &short).ok(); // appending reports the same trouble
            }
        }
    }

    /// The last so many seconds.
    pub(crate) fn report(&self, seconds: u64) -> serde_json::Value {
        let ((period, mut blocked), end) = (lock(&self.current).clone(), now() + 1);
        blocked.retain(|lock| lock.time + CURRENT_SECONDS >= end);
        let times = end.saturating_sub(seconds.clamp(2 * PERIOD_SECONDS, RETENTION_SECONDS))..end;
        // It may be written meanwhile.
        let unsaved = period.time;
        let saved = history::read(&self.dir, times.clone()).filter(|saved| saved.time != unsaved);
        report::build(&times, saved.chain([period]), &blocked)
    }
}

/// How far the counts have risen since each was last seen. One that has fallen was reset.
fn growth(known: &mut BTreeMap<u64, [u64; 2]>, counts: BTreeMap<u64, [u64; 2]>) -> [u64; 2] {
    if known.len() > COUNTS_MAX {
        known.clear();
    }
    counts.into_iter().fold([0; 2], |sum, (key, now)| {
        let before = known.insert(key, now).unwrap_or(now);
        [0, 1].map(|at| sum[at] + now[at].saturating_sub(before[at]))
    })
}
