//! Rotates the server's log in an instance that an agent runs. logrotate cannot act as a user without an account.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

const BYTES_MAX: u64 = 100 << 20;
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// Runs as long as this process lives.
pub(crate) fn start(log: PathBuf) -> io::Result<()> {
    let run = move || loop {
        std::thread::sleep(LOOK_EVERY);
        if let Err(error) = rotate(&log, BYTES_MAX) {
            tracing::warn!(%error, "cannot rotate the server's log");
        }
    };
    std::thread::Builder::new().name("rotation".to_owned()).spawn(run).map(drop)
}

/// The server keeps the file open and appends to it, so it is copied and emptied.
fn rotate(log: &Path, bytes_max: u64) -> io::Result<()> {
    if fs::metadata(log).is_ok_and(|file| file.len() > bytes_max) {
        // volatile: a log
        fs::copy(log, log.with_extension("log.1"))?;
        OpenOptions::new().write(true).truncate(true).open(log)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_log_is_moved_to_the_second_file() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let log = dir.path().join("postgres.log");
        fs::write(&log, "lines")?;
        [5, 4, 4].into_iter().try_for_each(|limit| rotate(&log, limit))?;
        assert_eq!(
            (fs::read(&log)?, fs::read(dir.path().join("postgres.log.1"))?),
            (vec![], b"lines".to_vec())
        );
        Ok(())
    }
}
