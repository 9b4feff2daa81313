//! The files of a data directory, told apart by their names.

use std::ffi::c_int;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use innodb::mysql::page;
use innodb::page::PAGE_BYTES;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Log,
    Space,
    Other,
}

pub fn classify(path: &Path) -> Kind {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let has_number =
        |start: &str| name.strip_prefix(start).is_some_and(|rest| rest.parse::<u32>().is_ok());
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("ibd" | "ibu") => Kind::Space,
        _ if has_number("ibdata") || has_number("undo_") => Kind::Space,
        _ if name.starts_with("#ib_redo") => Kind::Log,
        _ => Kind::Other,
    }
}

pub fn path_of(fd: c_int) -> PathBuf {
    fs::read_link(format!("/proc/self/fd/{fd}")).unwrap_or_default()
}

/// A tablespace's first page, if that has been written.
pub fn first_page(path: &Path) -> Option<Vec<u8>> {
    let mut first = vec![0; PAGE_BYTES];
    File::open(path).ok()?.read_exact(&mut first).ok()?;
    page::is_sealed(&first).then_some(first)
}

/// The files of one kind in a directory and below it.
pub fn find(directory: &Path, kind: Kind) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        match entry?.path() {
            path if path.is_dir() => found.extend(find(&path, kind)?),
            path if classify(&path) == kind => found.push(path),
            _ => {}
        }
    }
    Ok(found)
}
