//! Bounds the page files that a store has open (S28). One that has not been read lately is closed, and opened again by
//! its name. Checksums are bound to the file, so another file under that name is never taken for it.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

use env::{Disk, DiskError, File, Mode};

use super::indexes::Indexes;
use crate::sync::lock;

/// Half of the usual soft limit. Opening a file costs less than reading one block of it.
const OPEN_MAX: usize = 512;

#[derive(Default)]
struct Slot {
    file: Option<Arc<dyn File>>,
    was_used: bool,
}

/// The open page files of one store.
pub(crate) struct Descriptors {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) indexes: Indexes,
    /// The next one to be considered for closing is first. Locked before a slot.
    open: Mutex<VecDeque<Weak<Mutex<Slot>>>>,
}

/// One file, open or not.
pub(crate) struct Descriptor {
    all: Arc<Descriptors>,
    slot: Arc<Mutex<Slot>>,
}

impl Descriptors {
    pub(crate) fn new(disk: Arc<dyn Disk>, index_bytes_max: u64) -> Arc<Descriptors> {
        Arc::new(Descriptors {
            disk,
            indexes: Indexes::new(index_bytes_max),
            open: Mutex::default(),
        })
    }

    /// Takes over a file that is open.
    pub(crate) fn add(self: &Arc<Self>, file: Arc<dyn File>) -> Descriptor {
        let descriptor = self.add_closed();
        self.keep(&descriptor.slot, file);
        descriptor
    }

    /// For a file that is opened when it is first read.
    pub(crate) fn add_closed(self: &Arc<Self>) -> Descriptor {
        Descriptor { all: Arc::clone(self), slot: Arc::default() }
    }

    fn keep(&self, slot: &Arc<Mutex<Slot>>, file: Arc<dyn File>) {
        let mut open = lock(&self.open);
        // Two readers may have opened it at once.
        if lock(slot).file.replace(file).is_some() {
            return;
        }
        open.retain(|slot| slot.strong_count() > 0);
        while open.len() >= OPEN_MAX {
            let Some(oldest) = open.pop_front().and_then(|slot| slot.upgrade()) else { continue };
            let mut state = lock(&oldest);
            if std::mem::take(&mut state.was_used) {
                open.push_back(Arc::downgrade(&oldest));
            } else {
                state.file = None;
            }
        }
        open.push_back(Arc::downgrade(slot));
    }
}

impl Descriptor {
    pub(super) fn indexes(&self) -> &Indexes {
        &self.all.indexes
    }

    /// The file, which stays open while the caller holds it.
    pub(crate) fn get(&self, path: &Path) -> Result<Arc<dyn File>, DiskError> {
        let mut slot = lock(&self.slot);
        slot.was_used = true;
        if let Some(file) = &slot.file {
            return Ok(Arc::clone(file));
        }
        drop(slot);
        let file = self.all.disk.open(path, Mode::Read)?;
        self.all.keep(&self.slot, Arc::clone(&file));
        Ok(file)
    }
}
