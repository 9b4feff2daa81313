//! A machine that can lose power. Its disk is a loop-mounted image, which is shut down without a flush, so that it keeps
//! only what was synced or written back. Its processes, mounts and shared memory are in namespaces that end with it.
//!
//! Every boot hands out process ids from 1 again, as a real one does.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::cluster::systemd::output;
use crate::cluster::{PATIENCE, is_root, minors, signal};

/// Where a machine has its disk. `/var/tmp` is on it too.
pub const DISK: &str = "/run/disk";
/// Where it has a directory of the test's, as if from a file server that keeps its power. `bin` there is on the `PATH`.
pub const SHARE: &str = "/run/share";
const DISK_BYTES: u64 = 4 << 30;
/// `FS_IOC_SHUTDOWN`, and its flag that flushes neither data nor the journal.
const SHUTDOWN: libc::Ioctl = 0x8004_587d;
const NO_FLUSH: u32 = 2;
/// The first process, which collects orphans. It ends with the test, whose pipe it reads.
const BOOT: &str = r#"mount -t tmpfs -o mode=755 run /run; mkdir /run/disk /run/share
    mount -o loop "$1" /run/disk; mount --bind "$2" /run/share
    mkdir -p -m 1777 /run/disk/tmp; mount --bind /run/disk/tmp /var/tmp; mount -t tmpfs shm /dev/shm
    echo booted; cat; exit"#;

/// A kind of file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// Writes a file out when it is renamed over another, which hides some missing syncs.
    Ext4,
    /// Does not.
    Xfs,
}

impl FileSystem {
    pub(super) fn mkfs(self) -> String {
        format!("mkfs.{self:?}").to_lowercase()
    }

    /// Whether machines can have it here. If not, says that the test is skipped.
    #[must_use]
    pub fn is_available(self) -> bool {
        let may_mount = is_root() && output(Command::new("losetup").arg("--find")).is_ok();
        if !may_mount {
            eprintln!("skipped (no privilege): a disk image needs root and loop devices");
        }
        may_mount && crate::installed::program(&self.mkfs())
    }
}

/// See the module's description.
pub struct Machine {
    image: PathBuf,
    share: PathBuf,
    network: String,
    /// While it is on: the process that holds the namespaces, and the id of the first one in them.
    running: Option<(Child, u32)>,
}

impl Machine {
    /// Creates a disk in the new file `image`, and boots. `network` is the path of a network namespace.
    ///
    /// # Errors
    /// When the file exists, or the system refuses.
    pub fn new(kind: FileSystem, image: PathBuf, share: &Path, network: String) -> Result<Machine> {
        File::create_new(&image)?.set_len(DISK_BYTES)?;
        output(Command::new(kind.mkfs()).arg("-q").arg(&image))?;
        let mut machine = Machine { image, share: share.to_owned(), network, running: None };
        machine.boot()?;
        Ok(machine)
    }

    /// Switches it on, which mounts the disk and starts nothing.
    ///
    /// # Errors
    /// When it is on, or the disk cannot be mounted.
    pub fn boot(&mut self) -> Result<()> {
        ensure!(self.running.is_none(), "the machine is on");
        let mut boot = Command::new("nsenter");
        boot.arg(format!("--net={}", self.network));
        boot.args(["unshare", "--mount", "--ipc", "--pid", "--kill-child", "--mount-proc"]);
        boot.args(["bash", "-ec", BOOT, "boot"]).arg(&self.image).arg(&self.share);
        boot.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut holder = boot.spawn().context("cannot run nsenter")?;
        let mut line = String::new();
        BufReader::new(holder.stdout.as_mut().context("it is piped")?).read_line(&mut line)?;
        ensure!(line == "booted\n", "the machine does not boot: {:?}", holder.wait_with_output()?);
        let first = fs::read_to_string(format!("/proc/{0}/task/{0}/children", holder.id()))?;
        self.running = Some((holder, first.trim().parse()?));
        Ok(())
    }

    fn first_process(&self) -> Result<u32> {
        Ok(self.running.as_ref().context("the machine is off")?.1)
    }

    /// A root shell on it that runs `script`, and stops at the first failure.
    ///
    /// # Errors
    /// When it is off.
    pub fn shell(&self, script: &str) -> Result<Command> {
        let mut shell = Command::new("nsenter");
        shell.arg(format!("--target={}", self.first_process()?));
        shell.args(["--mount", "--ipc", "--pid", "--net", "bash", "-ec", script]);
        let starts = ["SIXFOLD_PG", "SIXFOLD_MARIADBD", "SIXFOLD_MYSQLD"];
        let names_programs = |name: &str| starts.iter().any(|start| name.starts_with(start));
        shell.env_clear().envs(std::env::vars().filter(|(name, _)| names_programs(name)));
        shell.envs(minors::chosen().map(|bin| ("SIXFOLD_PG_BIN", bin)));
        shell.env("PATH", format!("{SHARE}/bin:{}", std::env::var("PATH")?));
        shell.envs([("TMPDIR", "/var/tmp"), ("SIXFOLD_LOG_FILE_SIZE", "4MB")]);
        shell.stdin(Stdio::null());
        Ok(shell)
    }

    /// Cuts the power of these machines at once.
    ///
    /// # Errors
    /// When one is off, or the system refuses.
    pub fn cut(machines: &mut [&mut Machine]) -> Result<()> {
        // Held open, a disk is not unmounted, and so not flushed, when the last process ends.
        let disks = machines.iter().map(|machine| machine.open_disk());
        let disks = disks.collect::<Result<Vec<File>>>()?;
        for machine in machines.iter() {
            signal(machine.first_process()?, libc::SIGKILL);
        }
        for disk in disks {
            // SAFETY: the descriptor is open, and the kernel only reads the flag.
            let outcome = unsafe { libc::ioctl(disk.as_raw_fd(), SHUTDOWN, &NO_FLUSH) };
            ensure!(outcome == 0, "cannot shut the disk down: {}", std::io::Error::last_os_error());
        }
        machines.iter_mut().try_for_each(|machine| machine.wait_until_off())
    }

    /// Where this process finds the disk while the machine is on.
    ///
    /// # Errors
    /// When it is off.
    pub fn disk_path(&self) -> Result<PathBuf> {
        Ok(format!("/proc/{}/root{DISK}", self.first_process()?).into())
    }

    /// The disk's top directory, once it is certain that this is the machine's own image.
    fn open_disk(&self) -> Result<File> {
        let disk = File::open(self.disk_path()?)?;
        let device = disk.metadata()?.dev();
        let number = format!("{}:{}", libc::major(device), libc::minor(device));
        ensure!(self.loop_device()? == number, "device {number} is not {}", self.image.display());
        Ok(disk)
    }

    /// Its numbers; empty if the image has none.
    fn loop_device(&self) -> Result<String> {
        let mut list = Command::new("losetup");
        list.args(["--noheadings", "--output=MAJ:MIN", "--associated"]).arg(&self.image);
        Ok(output(&mut list)?.trim().to_owned())
    }

    fn wait_until_off(&mut self) -> Result<()> {
        let Some((mut holder, _)) = self.running.take() else { return Ok(()) };
        holder.wait()?;
        let begun = std::time::Instant::now();
        while !self.loop_device()?.is_empty() {
            ensure!(begun.elapsed() < PATIENCE, "{} stays mounted", self.image.display());
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        Ok(())
    }

    /// The disk's used space that is not the content of a file with a name: the file system's own, deleted files that
    /// are still open, and space that is allocated beyond a file's end.
    ///
    /// # Errors
    /// When it is off, or a file goes away meanwhile.
    pub fn unexplained_bytes(&self) -> Result<u64> {
        let script = format!("find {DISK} -printf '%i %b %s\\n' | sort -u");
        let mut content = 0;
        for line in output(&mut self.shell(&script)?)?.lines() {
            let numbers = line.split(' ').map(str::parse).collect::<Result<Vec<u64>, _>>()?;
            content += (numbers[1] * 512).min(numbers[2].next_multiple_of(4096));
        }
        let disk = rustix::fs::fstatvfs(self.open_disk()?)?;
        Ok(((disk.f_blocks - disk.f_bfree) * disk.f_frsize).saturating_sub(content))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Ok(first) = self.first_process() {
            signal(first, libc::SIGKILL);
        }
        self.wait_until_off().unwrap_or_else(|error| eprintln!("{error:#}"));
    }
}
