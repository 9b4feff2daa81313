//! A host's disk: ext4 on a loop device of its own, whose image outlives the benchmark.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::system::run;

/// From `linux/loop.h`.
const LOOP_CTL_ADD: libc::Ioctl = 0x4C80;
const LOOP_CTL_REMOVE: libc::Ioctl = 0x4C81;
/// Like a cloud volume, the disk has no cache to flush, so one host's sync does not wait for another host's data.
const QUEUE: [(&str, &str); 3] =
    [("write_cache", "write through"), ("max_sectors_kb", "256"), ("read_ahead_kb", "256")];
const SECTOR_BYTES: u64 = 512;
const RELEASED_WITHIN: Duration = Duration::from_secs(10);

/// Keeps the benchmark's mounts from the rest of the machine. Call it before any thread is started.
pub(super) fn enter_own_mount_namespace() -> Result<()> {
    // SAFETY: unshare(2) touches no memory of ours.
    if unsafe { libc::unshare(libc::CLONE_NEWNS) } != 0 {
        return Err(io::Error::last_os_error()).context("cannot create a mount namespace");
    }
    run(Command::new("mount").args(["--make-rprivate", "/"])).map(drop)
}

fn control_loop_devices(request: libc::Ioctl, number: i32) -> io::Result<i32> {
    let control = File::open("/dev/loop-control")?;
    // SAFETY: both requests take a number, and touch no memory of ours.
    match unsafe { libc::ioctl(control.as_raw_fd(), request, libc::c_long::from(number)) } {
        ..0 => Err(io::Error::last_os_error()),
        number => Ok(number),
    }
}

/// Operations and bytes in one direction.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub operations: u64,
    pub bytes: u64,
}

/// Unmounted and removed when dropped.
pub(super) struct Disk {
    number: i32,
    /// Where it is mounted.
    pub dir: PathBuf,
}

impl Disk {
    /// Mounts the image beside `dir`, which is first created with this size if there is none.
    pub fn mount(dir: PathBuf, bytes: u64) -> Result<Disk> {
        let image = dir.with_extension("img");
        fs::create_dir_all(&dir)?;
        if !image.exists() {
            format_image(&image, bytes)?;
        }
        // A new device, since the settings of its queue would outlast their use.
        let number = control_loop_devices(LOOP_CTL_ADD, -1).context("cannot add a loop device")?;
        let disk = Disk { number, dir };
        run(Command::new("losetup").arg("--direct-io=on").arg(disk.device()).arg(image))?;
        for (name, value) in QUEUE {
            fs::write(disk.attribute(&format!("queue/{name}")), value)
                .with_context(|| format!("cannot set {name} of {}", disk.device()))?;
        }
        let mounted =
            run(Command::new("mount").args(["-o", "noatime", &disk.device()]).arg(&disk.dir));
        // A device that is in use is detached when it is unmounted, even if the benchmark is killed.
        run(Command::new("losetup").args(["-d", &disk.device()]))?;
        mounted.map(|_| disk)
    }

    fn device(&self) -> String {
        format!("/dev/loop{}", self.number)
    }

    fn attribute(&self, name: &str) -> String {
        format!("/sys/block/loop{}/{name}", self.number)
    }

    /// Its `MAJOR:MINOR`.
    pub fn id(&self) -> Result<String> {
        Ok(fs::read_to_string(self.attribute("dev"))?.trim().to_owned())
    }

    /// What has been read and written so far, by anything.
    pub fn traffic(&self) -> Result<[Traffic; 2]> {
        let text = fs::read_to_string(self.attribute("stat"))?;
        let fields: Vec<u64> = text.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        let [reads, _, read_sectors, _, writes, _, written_sectors] =
            *fields.first_chunk().context("a disk's statistics are too short")?;
        Ok([(reads, read_sectors), (writes, written_sectors)]
            .map(|(operations, sectors)| Traffic { operations, bytes: sectors * SECTOR_BYTES }))
    }
}

fn format_image(image: &Path, bytes: u64) -> Result<()> {
    let unfinished = image.with_extension("new");
    File::create(&unfinished)?.set_len(bytes)?;
    // Lazy initialisation would write during the measurements.
    let options = ["-q", "-m0", "-N", "50000", "-E", "lazy_itable_init=0,lazy_journal_init=0"];
    run(Command::new("mkfs.ext4").args(options).arg(&unfinished))?;
    Ok(fs::rename(unfinished, image)?)
}

impl Drop for Disk {
    fn drop(&mut self) {
        // These fail for a disk that was never mounted. Trimming gives deleted files' space back to the machine.
        for program in ["fstrim", "umount"] {
            run(Command::new(program).arg(&self.dir)).ok();
        }
        let begun = Instant::now();
        while let Err(error) = control_loop_devices(LOOP_CTL_REMOVE, self.number) {
            if begun.elapsed() > RELEASED_WITHIN {
                eprintln!("cannot remove {}: {error}", self.device());
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}
