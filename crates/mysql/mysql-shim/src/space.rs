//! A tablespace's file, which of its pages are in it, and their checksums.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};

use eviction::{Blocks, Files};
use mysql_seam::checksums::PageChecksum;

use crate::support::lock;

pub struct Space {
    id: OnceLock<u32>,
    /// The count of events up to the last image of one of its pages. Storage is not asked before those are durable.
    pub last_image: AtomicU64,
    /// Where the file is; `None` once it is deleted. Locked while it moves.
    pub path: Mutex<Option<CString>>,
    /// Unique in this process.
    pub serial: u32,
    /// The file's length as the server has set it.
    pub length: AtomicU64,
    pub pages: Mutex<Pages>,
}

/// The pages in a local file.
#[derive(Default)]
pub struct Pages {
    /// Those that the daemon has put there for the server's start. They are counted and evictable once they are used.
    pub laid_out: BTreeMap<u32, PageChecksum>,
    /// Those that storage has too.
    pub evictable: BTreeMap<u32, Evictable>,
    /// Those that a replica has written.
    pub private: BTreeMap<u32, PageChecksum>,
    /// Those of them that the disk did not take.
    pub overflow: BTreeMap<u32, Box<[u8]>>,
    /// The pages of a deleted file are not counted.
    pub is_deleted: bool,
}

pub struct Evictable {
    pub checksum: PageChecksum,
    /// Whether it was used since the clock's hand passed it.
    pub is_used: bool,
}

impl Pages {
    /// `None` for a page that is not cached.
    pub fn checksum(&self, number: u32) -> Option<PageChecksum> {
        let evictable = self.evictable.get(&number).map(|page| &page.checksum);
        evictable.or_else(|| self.private.get(&number).or(self.laid_out.get(&number))).copied()
    }
}

impl Space {
    pub fn new(id: Option<u32>, path: CString) -> Arc<Space> {
        static SERIAL: AtomicU32 = AtomicU32::new(0);
        let (serial, pages) = (SERIAL.fetch_add(1, Relaxed), Mutex::default());
        let (id, path) = (id.map(OnceLock::from).unwrap_or_default(), Mutex::new(Some(path)));
        Arc::new(Space { id, last_image: 0.into(), path, serial, length: 0.into(), pages })
    }

    /// `None` while storage does not know it: a replica has created it, or MySQL has not written to it yet.
    pub fn id(&self) -> Option<u32> {
        self.id.get().copied()
    }

    pub fn set_id(&self, id: u32) {
        self.id.get_or_init(|| id);
    }

    pub fn length(&self) -> u64 {
        self.length.load(Relaxed)
    }

    pub fn describe(&self, number: u32) -> String {
        let path = lock(&self.path).clone().unwrap_or_default();
        format!("{} page {number}", path.as_bytes().escape_ascii())
    }
}

/// The tablespaces that have had a page in the cache, by serial.
#[derive(Default)]
pub struct Used(pub Mutex<BTreeMap<u32, Arc<Space>>>);

/// One of them, for the clock.
pub struct Swept(pub Arc<Space>);

impl Files for Used {
    type Name = u32;
    type File = Swept;

    fn list(&self) -> io::Result<Vec<u32>> {
        Ok(lock(&self.0).keys().copied().collect())
    }

    fn open(&self, serial: &u32) -> io::Result<Option<Swept>> {
        Ok(lock(&self.0).get(serial).cloned().map(Swept))
    }
}

impl Blocks for Swept {
    fn cached(&self, first: u32) -> io::Result<impl Iterator<Item = (u32, bool)>> {
        let mut next = Some(first);
        Ok(std::iter::from_fn(move || {
            let pages = lock(&self.0.pages);
            let (page, state) = pages.evictable.range(next?..).next()?;
            next = page.checked_add(1);
            Some((*page, state.is_used))
        }))
    }

    fn clear_used(&self, page: u32) {
        lock(&self.0.pages).evictable.entry(page).and_modify(|state| state.is_used = false);
    }
}
