//! Reads the end of a process's log, to find out why it exited.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;

const TAIL_BYTES: u64 = 8 << 10;

/// The last few kilobytes of a log; empty if it cannot be read.
pub fn log_tail(path: &Path) -> String {
    let mut tail = Vec::new();
    let mut read = || {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
        file.read_to_end(&mut tail)
    };
    read().ok();
    String::from_utf8_lossy(&tail).into_owned()
}
