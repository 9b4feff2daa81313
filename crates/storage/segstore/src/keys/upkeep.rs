//! What happens to keys while a store runs: master key rotation, removal of unused volume keys, and the
//! rewriting of page files from before encryption was turned on.

use std::path::Path;
use std::sync::{Arc, PoisonError};

use encryption::{KeyError, KeyId, MasterKeys};
use env::{Disk, recipes};
use types::VolumeId;

use super::{Keys, read};
use crate::choose::Merge;
use crate::error::StoreError;
use crate::identity::Identity;
use crate::layers::Layers;
use crate::pages::PageFile;
use crate::store::{Store, lock};

/// How a store is encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Encryption {
    /// The master keys that open it, newest first; none if it does not encrypt.
    pub master_keys: Vec<KeyId>,
    /// Bytes of page files that are not encrypted.
    pub unencrypted_bytes: u64,
}

/// Checks that `masters` open the store in `dir`, and writes nothing.
///
/// # Errors
/// When it is encrypted and they are missing or wrong.
pub fn check_master_keys(
    disk: &dyn Disk,
    dir: &Path,
    identity: &Identity,
    masters: Option<&MasterKeys>,
) -> Result<(), StoreError> {
    read(disk, dir, identity.incarnation, masters).map(drop)
}

impl Store {
    /// How it is encrypted.
    #[must_use]
    pub fn encryption(&self) -> Encryption {
        let files =
            self.all_segments().into_iter().flat_map(|segment| segment.read().files.to_vec());
        let plain = files.filter(|file| file.meta.key.is_none());
        Encryption {
            master_keys: self
                .keys
                .saved
                .iter()
                .flat_map(|saved| lock(saved).wrapped_by())
                .collect(),
            unencrypted_bytes: plain.map(|file| file.meta.stored).sum(),
        }
    }

    /// Wraps the volume keys with exactly these master keys, durably. No data is rewritten.
    ///
    /// # Errors
    /// When none of them opens the store now: a wrong key file must not lock it. When the disk fails.
    pub fn set_master_keys(&self, masters: &MasterKeys) -> Result<(), StoreError> {
        self.check()?;
        let Some(saved) = &self.keys.saved else {
            return Err(StoreError::Invalid("the store was opened without encryption".to_owned()));
        };
        let mut saved = lock(saved);
        let (needed, configured) = (saved.wrapped_by(), masters.ids());
        if !needed.iter().any(|id| configured.contains(id)) {
            return Err(StoreError::Foreign(KeyError::Wrong { needed, configured }.to_string()));
        }
        if needed != configured {
            saved.masters = masters.clone();
            self.keys.save(&mut saved, self.keys.snapshot()).map_err(|e| self.replaced(&e))?;
        }
        Ok(())
    }

    /// Removes the keys of volumes that have left this node, and writes the key file again if it is
    /// damaged or missing.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn maintain_keys(&self) -> Result<(), StoreError> {
        let Some(saved) = &self.keys.saved else { return Ok(()) };
        // Under this lock, a segment that is not listed is gone from the disk too.
        let work = (!self.unused_keys().is_empty()).then(|| self.work());
        let removes = work.is_some() && !lock(&self.log).owes_notes();
        self.check()?;
        let mut saved = lock(saved);
        let unused = if removes { self.unused_keys() } else { Vec::new() };
        let found = recipes::read_all(&*self.disk, &self.keys.path);
        let damaged = found.is_ok_and(|found| found != saved.content);
        if damaged || !unused.is_empty() {
            let mut table = self.keys.snapshot();
            table.retain(|volume, _| !unused.contains(volume));
            self.keys.save(&mut saved, table).map_err(|error| self.replaced(&error))?;
        }
        if damaged {
            self.counters.count_rewritten();
        }
        Ok(())
    }

    fn unused_keys(&self) -> Vec<VolumeId> {
        // In this order: a new segment's key is held until the segment is listed.
        let table = self.keys.table.read().unwrap_or_else(PoisonError::into_inner);
        let free = table.iter().filter(|(_, key)| Arc::strong_count(key) == 1);
        let mut unused: Vec<VolumeId> = free.map(|(volume, _)| *volume).collect();
        drop(table);
        let segments = self.all_segments();
        unused.retain(|volume| segments.iter().all(|segment| segment.id.volume != *volume));
        unused
    }
}

impl Keys {
    /// A merge that gets an encrypted store closer to having no unencrypted file.
    pub(crate) fn merge_to_encrypt(&self, files: &[Arc<PageFile>]) -> Option<Merge> {
        let is_plain = |file: &Arc<PageFile>| self.encrypts() && file.meta.key.is_none();
        let Layers { uppers, base } = Layers::of(files);
        let first = |files: &[Arc<PageFile>]| files.iter().position(is_plain).map(|at| at..at + 1);
        first(base).map(Merge::Base).or_else(|| first(uppers).map(Merge::Uppers))
    }
}
