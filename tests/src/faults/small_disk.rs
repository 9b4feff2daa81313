//! A small file system of a test's own, to run out of room on, or to hang.

use std::fs::OpenOptions;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

/// A file system, gone when dropped.
pub struct SmallDisk {
    path: PathBuf,
    /// Holds the mount point or the image.
    _scratch: tempfile::TempDir,
}

impl SmallDisk {
    /// A tmpfs of so many megabytes that every user can reach. None, and the reason printed, where this
    /// process may not mount: root in a container without the right, or an ordinary user.
    ///
    /// # Errors
    /// When there is no `mount` at all.
    pub fn mount(megabytes: u64) -> Result<Option<SmallDisk>> {
        SmallDisk::mount_at(None, "tmpfs", megabytes)
    }

    /// The same over a given directory, and of any kind that has an `mkfs`. None also without that program.
    ///
    /// # Errors
    /// When there is no `mount` at all, or `mkfs` fails.
    pub fn mount_at(path: Option<&Path>, kind: &str, megabytes: u64) -> Result<Option<SmallDisk>> {
        let scratch = tempfile::Builder::new().prefix("sixfold-disk-").tempdir()?;
        let path = path.unwrap_or(scratch.path()).to_owned();
        let mut mount = Command::new("mount");
        if kind == "tmpfs" {
            mount.args([
                "-t",
                "tmpfs",
                "-o",
                &format!("size={megabytes}m,mode=755"),
                "sixfold-test",
            ]);
        } else {
            let image = scratch.path().join("image");
            std::fs::File::create(&image)?.set_len(megabytes << 20)?;
            let Ok(made) = Command::new(format!("mkfs.{kind}")).arg("-q").arg(&image).output()
            else {
                eprintln!("skipped: mkfs.{kind} is not installed");
                return Ok(None);
            };
            ensure!(made.status.success(), "mkfs.{kind}: {made:?}");
            mount.args(["-o", "loop"]).arg(&image);
        }
        let output = mount.arg(&path).output().context("run mount")?;
        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr);
            eprintln!(
                "skipped (no privilege): no small file system can be mounted here: {}",
                said.trim()
            );
            return Ok(None);
        }
        Ok(Some(SmallDisk { path, _scratch: scratch }))
    }

    /// Where it is.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Takes all the room that is left; `false` gives it back.
    ///
    /// # Errors
    /// When the file cannot be made or removed.
    pub fn fill(&self, full: bool) -> Result<()> {
        let path = self.path.join("filler");
        if !full {
            return std::fs::remove_file(&path).context("remove the filler");
        }
        let filler = OpenOptions::new().create(true).append(true).open(&path);
        let mut filler = filler.context("make the filler")?;
        let zeros = vec![0; 4096];
        while filler.write_all(&zeros).is_ok() {}
        Ok(())
    }

    /// Makes every write to it wait, until the result is dropped. Not for a tmpfs.
    ///
    /// # Errors
    /// When it cannot be frozen.
    pub fn freeze(&self) -> Result<Frozen<'_>> {
        let device = |path: &Path| std::fs::metadata(path).map(|found| found.dev());
        ensure!(device(&self.path)? != device(&self.path.join(".."))?, "it is not mounted");
        // A process of its own thaws it when its input ends, so also if the test is killed.
        let script = r#"trap '' HUP INT PIPE TERM; fsfreeze -f "$1" || exit; echo; read -r _; fsfreeze -u "$1""#;
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh"]).arg(&self.path).process_group(0);
        let keeper = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut frozen = Frozen { _disk: self, keeper };
        let said = frozen.keeper.stdout.as_mut().context("it is piped")?;
        said.read_exact(&mut [0]).context("fsfreeze has failed")?;
        Ok(frozen)
    }
}

/// A disk that hangs until this is dropped.
pub struct Frozen<'a> {
    _disk: &'a SmallDisk,
    keeper: Child,
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        match self.keeper.wait() {
            Ok(status) if status.success() => {}
            outcome => eprintln!("a disk may still be frozen: {outcome:?}"),
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        match Command::new("umount").arg("--lazy").arg(&self.path).status() {
            Ok(status) if status.success() => {}
            outcome => eprintln!("{} stays mounted: {outcome:?}", self.path.display()),
        }
    }
}
