//! An instance's log files, listed and read in pieces.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::fs::{Mode, OFlags};
use serde_json::{Value, json};

/// The name under which the daemon's own log is served.
const OWN: &str = "error/sixfold.log";
const PIECE_BYTES_MAX: u64 = 1 << 20;
/// The end of a file is looked at for so many bytes for each line that is wanted.
const LINE_BYTES: u64 = 2048;

static OWN_FILE: OnceLock<File> = OnceLock::new();

/// Gives the name and the path of each log that the server in an instance's directory may have.
pub type LogFiles = fn(&Path) -> Vec<(String, PathBuf)>;

/// Opens this process's standard error for reading, if that is a file. Call it before giving up privileges.
pub fn open_own_log() {
    if let Some(file) = open_regular(Path::new("/proc/self/fd/2"), OFlags::empty()) {
        OWN_FILE.get_or_init(|| file);
    }
}

fn open_regular(path: &Path, flags: OFlags) -> Option<File> {
    let flags = flags | OFlags::NONBLOCK | OFlags::CLOEXEC;
    path.is_file().then(|| rustix::fs::open(path, flags, Mode::empty()).ok().map(File::from))?
}

/// Those that exist. Each is opened only when the iterator gets to it.
pub(crate) fn open(files: Vec<(String, PathBuf)>) -> impl Iterator<Item = (String, File)> {
    let own = OWN_FILE.get().and_then(|file| Some((OWN.to_owned(), file.try_clone().ok()?)));
    files
        .into_iter()
        .filter_map(|(name, path)| Some((name, open_regular(&path, OFlags::NOFOLLOW)?)))
        .chain(own)
}

pub(crate) fn describe((name, file): (String, File)) -> Option<Value> {
    let metadata = file.metadata().ok()?;
    Some(json!({ "name": name, "bytes": metadata.len(), "written_ms": metadata.mtime() * 1000 }))
}

/// At most so many lines from an offset on, or else the last ones. An offset beyond the end is from before a rotation.
pub(crate) fn read(file: &File, from: Option<u64>, lines: usize) -> io::Result<Value> {
    let length = file.metadata()?.len();
    let tail = length.saturating_sub(LINE_BYTES.saturating_mul(lines as u64).min(PIECE_BYTES_MAX));
    let start = from.map_or(tail, |from| if from > length { 0 } else { from });
    let mut bytes = vec![0; (length - start).min(PIECE_BYTES_MAX) as usize];
    file.read_exact_at(&mut bytes, start)?;
    let mut found: Vec<&[u8]> = bytes.split_inclusive(|byte| *byte == b'\n').collect();
    let next = if from.is_some() {
        let is_last_cut = found.len() > 1 && start + (bytes.len() as u64) < length;
        found.truncate(lines.min(found.len() - usize::from(is_last_cut)));
        start + found.iter().map(|line| line.len() as u64).sum::<u64>()
    } else {
        let is_first_cut = found.len() > 1 && start > 0;
        found.drain(..found.len().saturating_sub(lines).max(is_first_cut.into()));
        length
    };
    Ok(
        json!({ "text": String::from_utf8_lossy(&found.concat()), "next": next, "has_more": next < length }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_make_the_whole_file_and_the_default_is_its_end() -> io::Result<()> {
        let (file, text) = (tempfile::tempfile()?, "éé one line\n".repeat(200_000) + "last\n");
        file.write_all_at(text.as_bytes(), 0)?;
        assert_eq!(read(&file, None, 2)?["text"], "éé one line\nlast\n");
        let (mut whole, mut piece) = (String::new(), json!({ "next": u64::MAX, "has_more": true }));
        while piece["has_more"] == true {
            piece = read(&file, piece["next"].as_u64(), usize::MAX)?;
            whole += piece["text"].as_str().expect("a text");
        }
        assert!(whole == text);
        Ok(())
    }
}
