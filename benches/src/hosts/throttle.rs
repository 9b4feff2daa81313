//! Makes a host's disk as slow as a cloud volume, which has one budget for reads and writes together.
//!
//! Cgroups limit the two separately, and never limit the file system's journal. So a thread counts all writes that reach the
//! device, and leaves reads the rest. With cgroups of version 1, another thread writes dirty pages back from inside the host,
//! before the kernel would do so without any limit.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use super::host::Host;

const ADJUST_EVERY: Duration = Duration::from_millis(500);
/// Linux writes a dirty page back within this time, and sooner while a tenth of the memory is dirty.
const WRITEBACK_USUAL: Duration = Duration::from_secs(30);
const WRITEBACK_URGENT: Duration = Duration::from_secs(5);
const WRITEBACK_STEP_BYTES: u64 = 2 << 20;
/// A file that has not changed for so long has no dirty pages.
const CLEAN_AFTER: Duration = Duration::from_secs(120);

/// What a disk does in a second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskLimits {
    pub operations: u64,
    pub bytes: u64,
}

/// Divides one rate, of operations or of bytes, between writes and reads.
struct Budget {
    rate: f64,
    /// What has been used beyond the rate. Up to half a second's worth can be saved.
    debt: f64,
    /// A moving average.
    write_rate: f64,
}

impl Budget {
    fn new(rate: u64) -> Budget {
        Budget { rate: rate as f64, debt: 0.0, write_rate: 0.0 }
    }

    /// Takes what the last period has used, and returns the rate for reads. They always get a fifth, and repay a debt
    /// within four seconds.
    fn read_rate(&mut self, read: u64, written: u64, seconds: f64) -> u64 {
        let excess = (read + written) as f64 - self.rate * seconds;
        self.debt = (self.debt + excess).max(-self.rate / 2.0);
        self.write_rate = 0.75 * self.write_rate + 0.25 * written as f64 / seconds;
        (self.rate - self.write_rate - self.debt / 4.0).clamp(self.rate / 5.0, self.rate) as u64
    }
}

/// Runs `work` while the hosts' disks have these limits.
pub(crate) fn with_limits<T>(
    hosts: &[Host],
    limits: Option<DiskLimits>,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let Some(limits) = limits else { return work() };
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for host in hosts {
            threads.push(scope.spawn(move || share_budget(host, limits, is_over)));
            if !host.cgroup.limits_writeback() {
                threads.push(scope.spawn(move || write_back(host, is_over)));
            }
        }
        let result = work();
        is_over.store(true, Relaxed);
        for thread in threads {
            thread.join().map_err(|_| anyhow!("a disk's thread has panicked"))??;
        }
        result
    })
}

fn share_budget(host: &Host, limits: DiskLimits, is_over: &AtomicBool) -> Result<()> {
    let device = host.disk.id()?;
    let [mut operations, mut bytes] = [limits.operations, limits.bytes].map(Budget::new);
    let (mut before, mut since, mut for_reads) = (host.disk.traffic()?, Instant::now(), limits);
    while !is_over.load(Relaxed) {
        host.cgroup.limit_disk(&device, Some([for_reads, limits]))?;
        std::thread::sleep(ADJUST_EVERY);
        let (now, seconds) = (host.disk.traffic()?, since.elapsed().as_secs_f64());
        let [read, written] = [0, 1].map(|way| now[way].operations - before[way].operations);
        for_reads.operations = operations.read_rate(read, written, seconds);
        let [read, written] = [0, 1].map(|way| now[way].bytes - before[way].bytes);
        for_reads.bytes = bytes.read_rate(read, written, seconds);
        (before, since) = (now, Instant::now());
    }
    host.cgroup.limit_disk(&device, None)
}

fn write_back(host: &Host, is_over: &AtomicBool) -> Result<()> {
    host.cgroup.limit_this_thread()?;
    while !is_over.load(Relaxed) {
        let (files, mut due) = (changed_files(host)?, Instant::now());
        let steps: u64 = files.iter().map(|(_, bytes)| bytes.div_ceil(WRITEBACK_STEP_BYTES)).sum();
        for (path, bytes) in files {
            let Ok(file) = File::open(path) else { continue };
            let is_urgent =
                || Ok::<_, anyhow::Error>(host.cgroup.dirty_bytes()? > host.memory_bytes / 10);
            for step in 0..bytes.div_ceil(WRITEBACK_STEP_BYTES) {
                write_step(&file, step);
                let period = if is_urgent()? { WRITEBACK_URGENT } else { WRITEBACK_USUAL };
                due += period.div_f64(steps as f64);
                if !sleep_until(due, is_over) {
                    return Ok(());
                }
            }
        }
        sleep_until(Instant::now() + ADJUST_EVERY, is_over);
    }
    Ok(())
}

/// Returns whether the measurement goes on.
fn sleep_until(due: Instant, is_over: &AtomicBool) -> bool {
    while !is_over.load(Relaxed) && Instant::now() < due {
        std::thread::sleep(due.saturating_duration_since(Instant::now()).min(ADJUST_EVERY));
    }
    !is_over.load(Relaxed)
}

/// The files that may have dirty pages, with their lengths.
fn changed_files(host: &Host) -> Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    crate::disk::each_file(host.dir(), &mut |path| {
        let found = fs::metadata(path)?;
        if found.modified()?.elapsed().unwrap_or_default() < CLEAN_AFTER {
            files.push((path.to_owned(), found.len()));
        }
        Ok(())
    })?;
    Ok(files)
}

/// A failure is left to the kernel's own writeback, which reports it to the file's owner.
fn write_step(file: &File, step: u64) {
    let offset = (step * WRITEBACK_STEP_BYTES).cast_signed();
    let how = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: sync_file_range(2) takes a descriptor, which is open.
    unsafe {
        libc::sync_file_range(file.as_raw_fd(), offset, WRITEBACK_STEP_BYTES.cast_signed(), how)
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The total rate of a disk whose readers take all that they are allowed, beside writes that nothing limits.
    fn total_rate(writes_per_second: u64) -> u64 {
        let (mut budget, mut reads, mut total) = (Budget::new(500), 500, 0);
        for _second in 0..200 {
            total += reads + writes_per_second;
            reads = budget.read_rate(reads, writes_per_second, 1.0);
        }
        total / 200
    }

    #[test]
    fn reads_and_writes_together_get_the_disks_rate_and_reads_never_starve() {
        for writes in [0, 100, 350] {
            assert!((495..=505).contains(&total_rate(writes)), "{}", total_rate(writes));
        }
        assert!((600..=605).contains(&total_rate(500)), "{}", total_rate(500));
    }
}
