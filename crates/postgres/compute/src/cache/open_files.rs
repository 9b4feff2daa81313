//! Segment files that fills have used recently, kept open: opening one and mapping its presence map costs more
//! system calls than all the rest of a miss.
//!
//! A handle is used only while its path still names the same file. All handles are closed every second, so that a
//! removed file gives its space back.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use seam::{Instance, SegmentName};

use crate::cache::local::Local;

/// How long files stay open.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(1);
const FILES_MAX: usize = 256;

/// Device and inode. An inode is not reused while its file is open.
type Identity = (u64, u64);

#[derive(Debug)]
struct Kept {
    files: BTreeMap<SegmentName, (Identity, Arc<Local>)>,
    since: Instant,
}

/// See the module's description.
#[derive(Debug)]
pub(super) struct OpenFiles {
    kept: Mutex<Kept>,
}

impl OpenFiles {
    pub(super) fn new() -> OpenFiles {
        OpenFiles { kept: Mutex::new(Kept { files: BTreeMap::new(), since: Instant::now() }) }
    }

    /// [`Local::open`], from the open files if possible.
    pub(super) fn open(
        &self,
        instance: &Instance,
        name: &SegmentName,
    ) -> io::Result<Option<Arc<Local>>> {
        let known = self.recent().files.get(name).cloned();
        if let Some((identity, local)) = known
            && std::fs::metadata(instance.data(name).as_str())
                .is_ok_and(|now| (now.dev(), now.ino()) == identity)
        {
            return Ok(Some(local));
        }
        let Some(local) = Local::open(instance, name)?.map(Arc::new) else { return Ok(None) };
        let identity = local.identity()?;
        let mut kept = self.recent();
        if kept.files.len() < FILES_MAX || kept.files.contains_key(name) {
            kept.files.insert(*name, (identity, Arc::clone(&local)));
        }
        Ok(Some(local))
    }

    /// An open file in which this block is absent. Its path need not be checked: a removed file has no such block
    /// (`seam` H9).
    pub(super) fn lacking(&self, name: &SegmentName, block: u32) -> Option<Arc<Local>> {
        let local = Arc::clone(&self.recent().files.get(name)?.1);
        local.map.state(block).is_absent().then_some(local)
    }

    /// Closes the files if they have been open for [`KEPT_FOR`].
    pub(super) fn close_old(&self) {
        drop(self.recent());
    }

    fn recent(&self) -> MutexGuard<'_, Kept> {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.since.elapsed() >= KEPT_FOR {
            *kept = Kept { files: BTreeMap::new(), since: Instant::now() };
        }
        kept
    }
}
