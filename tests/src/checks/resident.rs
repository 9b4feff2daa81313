//! What the writer's cache takes of the local disk, and a process of memory.

use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::Cluster;
use crate::cluster::PATIENCE;

/// Bytes that the files below a directory take on the disk. What is deleted meanwhile counts as nothing.
///
/// # Errors
/// When the directory cannot be read.
pub fn disk_bytes(dir: &Path) -> Result<u64> {
    use std::os::unix::fs::MetadataExt;
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };
    let mut total = 0;
    for entry in entries {
        let entry = entry?;
        total += match entry.metadata() {
            Ok(meta) if meta.is_dir() => disk_bytes(&entry.path())?,
            Ok(meta) => meta.blocks() * 512,
            Err(error) if error.kind() == ErrorKind::NotFound => 0,
            Err(error) => return Err(error.into()),
        };
    }
    Ok(total)
}

/// Bytes that relation files take on the local disk.
///
/// # Errors
/// When the writer's directory cannot be read.
pub fn resident_bytes(cluster: &Cluster) -> Result<u64> {
    let writer = cluster.writer()?;
    let data = Path::new(writer["data_dir"].as_str().context("data_dir")?).join("base");
    ensure!(data.exists(), "{} does not exist", data.display());
    disk_bytes(&data)
}

/// Waits until relation files take at most `limit` bytes of the local disk.
///
/// # Errors
/// When they do not for [`PATIENCE`].
pub fn wait_for_resident_below(cluster: &Cluster, limit: u64) -> Result<()> {
    let started = Instant::now();
    loop {
        let resident = resident_bytes(cluster)?;
        if resident <= limit {
            return Ok(());
        }
        ensure!(
            started.elapsed() < PATIENCE,
            "{resident} bytes of relations stay on the local disk, the bound is {limit}\n{}",
            cluster.logs()
        );
        std::thread::sleep(Duration::from_millis(300));
    }
}

/// The largest resident size that a process has had, in bytes.
///
/// # Errors
/// When it does not run.
pub fn peak_memory(pid: u64) -> Result<u64> {
    let sizes = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let peak = sizes.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    Ok(peak.context("VmHWM")?.trim().parse::<u64>()? << 10)
}
