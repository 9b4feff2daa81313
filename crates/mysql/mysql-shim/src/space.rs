//! A tablespace's file, and which of its pages are in it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::io;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use eviction::{Blocks, Files};

use crate::support::lock;

pub struct Space {
    /// `None` for one that a replica has created, which storage does not know.
    pub id: Option<u32>,
    /// Where the file is; `None` once it is deleted. Locked while it moves.
    pub path: Mutex<Option<CString>>,
    /// Unique in this process.
    pub serial: u32,
    pub pages: Mutex<Pages>,
}

/// The pages in a local file.
#[derive(Default)]
pub struct Pages {
    /// Those that storage has too, and whether each was used since the clock's hand passed it.
    pub evictable: BTreeMap<u32, bool>,
    /// Those that a replica has written.
    pub private: BTreeSet<u32>,
    /// Those of them that the disk had no space for. They are holes in the file.
    pub overflow: BTreeMap<u32, Box<[u8]>>,
    /// The pages of a deleted file are not counted.
    pub is_deleted: bool,
}

impl Space {
    pub fn new(id: Option<u32>, path: CString) -> Arc<Space> {
        static SERIAL: AtomicU32 = AtomicU32::new(0);
        let (serial, pages) = (SERIAL.fetch_add(1, Relaxed), Mutex::default());
        Arc::new(Space { id, path: Mutex::new(Some(path)), serial, pages })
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
            let (page, is_used) = pages.evictable.range(next?..).next()?;
            next = page.checked_add(1);
            Some((*page, *is_used))
        }))
    }

    fn clear_used(&self, page: u32) {
        lock(&self.0.pages).evictable.entry(page).and_modify(|is_used| *is_used = false);
    }
}
