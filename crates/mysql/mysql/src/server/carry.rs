//! Gives a replica's new server the pages that its predecessor has cached (rule M21). A page that has not changed
//! between their pins is read from the old file, and any other from storage.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use innodb::log::PageId;
use innodb::page::{self, PAGE_BYTES};
use mysql_seam::PageRequest;
use types::Lsn;

use crate::catalog::lock;
use crate::layout::{cached_pages, path_in};
use crate::storage::{Stop, Storage};

const BATCH_PAGES: usize = 256;

type Pages = Vec<(PageId, Vec<u8>)>;

/// The server that is being replaced.
#[derive(Clone)]
pub struct Predecessor {
    /// Its data directory.
    pub data: PathBuf,
    pub pin: Lsn,
    /// A page that it has changed itself has a higher LSN of InnoDB's.
    pub innodb_lsn: u64,
}

impl Predecessor {
    /// Its copy of a page, if that is as storage had it at its pin. It may be writing or evicting it.
    fn unchanged(&self, file: &File, id: PageId) -> Option<Vec<u8>> {
        let mut bytes = vec![0; PAGE_BYTES];
        file.read_exact_at(&mut bytes, u64::from(id.page) * PAGE_BYTES as u64).ok()?;
        let is_original = page::identity(&bytes) == id && page::lsn(&bytes) <= self.innodb_lsn;
        (is_original && page::is_sealed(&bytes)).then_some(bytes)
    }

    /// The pages as of the new pin, and how many of them its file had.
    fn read(
        &self,
        (file, ids): (&File, &[PageId]),
        storage: &Storage,
        stop: Stop<'_>,
    ) -> anyhow::Result<(Pages, usize)> {
        let (mut pages, mut changed) = (Vec::new(), Vec::new());
        for (id, version) in ids.iter().zip(storage.versions(ids)?) {
            match version.filter(|at| *at <= self.pin).and_then(|_| self.unchanged(file, *id)) {
                Some(bytes) => pages.push((*id, bytes)),
                None => changed.push(*id),
            }
        }
        let reused = pages.len();
        let fetched = changed.iter().zip(storage.pages(&changed, stop)?);
        pages.extend(fetched.filter_map(|(id, bytes)| Some((*id, bytes?))));
        pages.retain(|(_, bytes)| bytes.len() == PAGE_BYTES);
        Ok((pages, reused))
    }

    /// Sends up to so many pages, each after a request that names it.
    pub fn send(
        &self,
        mut socket: &UnixStream,
        storage: &Storage,
        pages_max: usize,
        stop: Stop<'_>,
    ) -> anyhow::Result<()> {
        let spaces: Vec<_> =
            lock(&storage.catalog).spaces.iter().map(|(id, of)| (*id, of.path.clone())).collect();
        let (begun, mut sent, mut reused) = (Instant::now(), 0, 0);
        for (space, path) in spaces {
            let Ok(file) = File::open(path_in(&self.data, &path)) else { continue };
            let cached = cached_pages(&file).into_iter().take(pages_max.saturating_sub(sent));
            let ids: Vec<_> = cached.map(|page| PageId { space, page }).collect();
            for batch in ids.chunks(BATCH_PAGES) {
                let (pages, unchanged) = self.read((&file, batch), storage, stop)?;
                (sent, reused) = (sent + pages.len(), reused + unchanged);
                storage.stats.prefetched.fetch_add((pages.len() - unchanged) as u64, Relaxed);
                for (id, bytes) in pages {
                    let name = PageRequest { space, first: id.page, count: 1 }.encode();
                    socket.write_all(&[name.as_flattened(), &bytes].concat())?;
                }
            }
        }
        let ms = begun.elapsed().as_millis();
        tracing::info!(pages = sent, reused, ms, "the new server has its predecessor's cache");
        Ok(())
    }
}
