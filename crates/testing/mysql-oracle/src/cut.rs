//! Ends the server as if its host were lost, and leaves the data directory that the next writer would build.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use innodb::log::PageId;
use innodb::mysql::log::{FreshLog, Position};
use innodb::mysql::{Counters, page};
use innodb::page::{PAGE_BYTES, identity};

use crate::files::{self, Kind};

/// The exit code of a server that was cut off.
const CUT: i32 = 66;

pub fn exit() -> ! {
    // SAFETY: ends the process.
    unsafe { libc::_exit(CUT) }
}

#[derive(Default)]
pub struct Volume {
    /// The pages that the server has read or changed. The files still have the others.
    pub pages: BTreeMap<PageId, Vec<u8>>,
    /// By table, with the position of the last record.
    pub counters: BTreeMap<u64, (Counters, Position)>,
    /// No page has a higher LSN.
    pub lsn: u64,
}

impl Volume {
    /// The server's working directory is its data directory. Its other threads stop at their next write.
    pub fn replace_files_and_exit(&mut self) -> ! {
        self.replace_files(Path::new(".")).expect("the data directory can be written");
        exit()
    }

    fn replace_files(&mut self, data: &Path) -> io::Result<()> {
        let mut unwritten = Vec::new();
        for path in files::find(data, Kind::Space)? {
            match files::first_page(&path) {
                Some(first) => self.replace_space(&path, first)?,
                None => unwritten.push(path),
            }
        }
        files::find(data, Kind::Log)?.iter().try_for_each(fs::remove_file)?;
        let counters =
            self.counters.iter().flat_map(|(table, (counters, _))| counters.encode(*table));
        let log = FreshLog::new(self.lsn, &counters.collect::<Vec<u8>>());
        let file = File::create(data.join(FreshLog::PATH))?;
        file.write_all_at(&log.bytes, 0).and_then(|()| file.set_len(log.file_bytes))?;
        // These go last, because the thread that is creating one ends the server if it misses it.
        unwritten.iter().try_for_each(fs::remove_file)
    }

    fn replace_space(&mut self, path: &Path, first: Vec<u8>) -> io::Result<()> {
        let (file, start) = (File::options().write(true).open(path)?, identity(&first));
        let pages =
            page::file_pages(self.pages.entry(start).or_insert(first)).map_err(io::Error::other)?;
        for (id, content) in self.pages.range_mut(start..PageId { page: pages, ..start }) {
            page::seal(*id, content).map_err(io::Error::other)?;
            file.write_all_at(content, u64::from(id.page) * PAGE_BYTES as u64)?;
        }
        file.set_len(u64::from(pages) * PAGE_BYTES as u64)
    }
}
