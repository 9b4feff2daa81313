//! Copies an instance's log files to standard output for `kubectl logs`, and keeps them small. They stay files because
//! the daemon reads errors from them and serves them to the console.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Seek as _, SeekFrom, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

const COPY_EVERY: Duration = Duration::from_millis(250);
/// A file is emptied at this size.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// How far each file has been copied, by inode.
type Copied = BTreeMap<u64, u64>;

/// Dropping it copies the last lines.
pub(super) struct Logs(Option<(Sender<()>, JoinHandle<()>)>);

impl Logs {
    /// Follows the `.log` files in these directories. An earlier container has printed what they hold already.
    pub fn forward(dirs: Vec<PathBuf>) -> io::Result<Logs> {
        let mut copied = copy_all(&dirs, &Copied::new(), &mut io::sink());
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new().name("logs".to_owned()).spawn(move || {
            let mut goes_on = true;
            while goes_on {
                goes_on = stopped.recv_timeout(COPY_EVERY) == Err(RecvTimeoutError::Timeout);
                copied = copy_all(&dirs, &copied, &mut io::stdout());
            }
        })?;
        Ok(Logs(Some((stop, thread))))
    }
}

impl Drop for Logs {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            thread.join().ok();
        }
    }
}

fn copy_all(dirs: &[PathBuf], copied: &Copied, out: &mut dyn Write) -> Copied {
    let paths = dirs.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let logs = paths.filter(|path| {
        path.extension().is_some_and(|extension| extension == "log") && path.is_file()
    });
    logs.flat_map(|path| copy(&path, copied, out)).collect()
}

fn copy(path: &Path, copied: &Copied, out: &mut dyn Write) -> io::Result<(u64, u64)> {
    let mut file = File::options().read(true).write(true).open(path)?;
    let metadata = file.metadata()?;
    let start =
        copied.get(&metadata.ino()).copied().filter(|end| *end <= metadata.len()).unwrap_or(0);
    let end = file.seek(SeekFrom::Start(start))? + io::copy(&mut file, out)?;
    let is_emptied = end >= FILE_BYTES_MAX && file.set_len(0).is_ok();
    Ok((metadata.ino(), if is_emptied { 0 } else { end }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_copied_once_and_a_large_file_is_emptied() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let mut log = File::options().create(true).append(true).open(dir.path().join("a.log"))?;
        let (dirs, mut copied, mut out) = ([dir.path().to_owned()], Copied::new(), Vec::new());
        for line in ["one", "two", "three"] {
            writeln!(log, "{line}")?;
            copied = copy_all(&dirs, &copied, &mut out);
            if line == "two" {
                log.set_len(FILE_BYTES_MAX)?;
                copied = copy_all(&dirs, &copied, &mut io::sink());
            }
        }
        assert_eq!((&out[..], log.metadata()?.len()), (&b"one\ntwo\nthree\n"[..], 6));
        Ok(())
    }
}
