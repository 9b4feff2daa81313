//! Processor time, memory and file writes of process trees, from /proc.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

/// Processes are idle when they use less than this share of a core.
const IDLE_SHARE: f64 = 0.2;
const IDLE_SAMPLE: Duration = Duration::from_millis(400);
const IDLE_WITHIN: Duration = Duration::from_secs(30);

struct Process {
    parent: u32,
    ticks: u64,
}

/// Processor seconds used so far by these processes, their living descendants and the descendants
/// that they have already waited for.
///
/// # Errors
/// When /proc cannot be read.
pub fn seconds_of(roots: &[u32]) -> Result<f64> {
    seconds_without(roots, &[])
}

/// The same for each group of roots. A process counts only for its nearest root, since an agent's
/// children may be in other groups.
pub(crate) fn seconds_by_group(groups: &[Vec<u32>]) -> Result<Vec<f64>> {
    let all = groups.concat();
    groups.iter().map(|roots| seconds_without(roots, &all)).collect()
}

fn seconds_without(roots: &[u32], other_roots: &[u32]) -> Result<f64> {
    let ticks = sum(roots, other_roots, |_, process| Some(process.ticks))?;
    // SAFETY: sysconf(3) has no preconditions.
    let per_second = unsafe { libc::sysconf(libc::_SC_CLK_TCK) };
    Ok(ticks as f64 / per_second as f64)
}

/// Bytes of files that the same processes have changed, whether or not those have reached the disk.
///
/// # Errors
/// When /proc cannot be read.
pub fn bytes_written_by(roots: &[u32]) -> Result<u64> {
    sum(roots, &[], |pid, _| {
        let text = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        text.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok())
    })
}

/// The largest peak of resident memory among these processes, in the unit of `node --memory`.
///
/// # Errors
/// When one of them has ended.
pub fn peak_megabytes(pids: &[u32]) -> Result<f64> {
    pids.iter().try_fold(0.0, |largest: f64, pid| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        Ok(largest.max(peak.context("no peak memory in /proc")?.trim().parse::<f64>()? / 1024.0))
    })
}

fn sum(
    roots: &[u32],
    other_roots: &[u32],
    value: impl Fn(u32, &Process) -> Option<u64>,
) -> Result<u64> {
    let mut processes = BTreeMap::new();
    for entry in std::fs::read_dir("/proc")? {
        let Ok(pid) = entry?.file_name().to_string_lossy().parse::<u32>() else { continue };
        if let Some(process) = read(pid) {
            processes.insert(pid, process);
        }
    }
    let belongs = |mut pid: u32| {
        for _ in 0..64 {
            if roots.contains(&pid) {
                return true;
            }
            match processes.get(&pid) {
                Some(process) if !other_roots.contains(&pid) => pid = process.parent,
                _ => return false,
            }
        }
        false
    };
    let own = processes.iter().filter(|(pid, _)| belongs(**pid));
    Ok(own.filter_map(|(pid, process)| value(*pid, process)).sum())
}

/// Waits, for a limited time, until these process trees have ended their background work.
///
/// # Errors
/// When /proc cannot be read.
pub fn wait_until_idle(roots: &[u32]) -> Result<()> {
    let (started, mut before) = (Instant::now(), seconds_of(roots)?);
    while started.elapsed() < IDLE_WITHIN {
        std::thread::sleep(IDLE_SAMPLE);
        let now = seconds_of(roots)?;
        if now - before < IDLE_SHARE * IDLE_SAMPLE.as_secs_f64() {
            break;
        }
        before = now;
    }
    Ok(())
}

fn read(pid: u32) -> Option<Process> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The command name may hold spaces; the fields after it are numbered from 3 (state).
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let ticks = field(14)? + field(15)? + field(16)? + field(17)?;
    Some(Process { parent: u32::try_from(field(4)?).ok()?, ticks })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_that_is_another_root_is_not_counted_for_its_parent() {
        let (parent, child) = (std::os::unix::process::parent_id(), std::process::id());
        let count = |root, other_roots: &[u32]| {
            sum(&[root], other_roots, |pid, _| Some((pid == child).into())).unwrap()
        };
        assert_eq!(count(parent, &[]), 1);
        assert_eq!(count(parent, &[parent, child]), 0);
        assert_eq!(count(child, &[parent, child]), 1);
    }
}
