//! The CPU that a daemon and its server use.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use procfs::process::Process;

/// A measurement reads a file for each connection.
const MEASURE_EVERY: Duration = Duration::from_secs(5);

/// The bits of the last measurement.
static PERCENT: AtomicU64 = AtomicU64::new(0);

/// Of the cores that this process may use.
pub(crate) fn own_percent() -> f64 {
    f64::from_bits(PERCENT.load(Relaxed))
}

#[derive(Default)]
pub(crate) struct Meter {
    measured: Option<Instant>,
    ticks: BTreeMap<u32, u64>,
}

impl Meter {
    /// Updates [`own_percent`] if that is due.
    pub fn measure(&mut self, servers: &[u32]) {
        let elapsed = self.measured.map(|at| at.elapsed());
        if elapsed.is_some_and(|elapsed| elapsed < MEASURE_EVERY) {
            return;
        }
        let own = Process::myself()
            .and_then(|own| own.stat())
            .map(|stat| (std::process::id(), stat.utime + stat.stime));
        let servers = servers.iter().filter_map(|pid| Some((*pid, with_children(*pid)?)));
        let ticks: BTreeMap<u32, u64> = servers.chain(own).collect();
        let used = ticks.iter().filter_map(|(pid, now)| now.checked_sub(*self.ticks.get(pid)?));
        let seconds = used.sum::<u64>() as f64 / procfs::ticks_per_second() as f64;
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        let share =
            elapsed.map_or(0.0, |elapsed| (seconds / elapsed.as_secs_f64() / cores).min(1.0));
        PERCENT.store(((1000.0 * share).round() / 10.0).to_bits(), Relaxed);
        *self = Meter { measured: Some(Instant::now()), ticks };
    }
}

/// Those that run, and those that have ended.
fn with_children(pid: u32) -> Option<u64> {
    let process = Process::new(pid.cast_signed()).ok()?;
    let (stat, children) =
        (process.stat().ok()?, process.task_main_thread().and_then(|main| main.children()));
    let children = children
        .into_iter()
        .flatten()
        .filter_map(|pid| Process::new(pid.cast_signed()).ok()?.stat().ok());
    let running: u64 = children.map(|stat| stat.utime + stat.stime).sum();
    Some(stat.utime + stat.stime + (stat.cutime + stat.cstime).unsigned_abs() + running)
}
