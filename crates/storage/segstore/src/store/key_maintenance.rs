//! Key maintenance while a store runs: rotating the master keys, and removing unused volume keys (S24, S25).

use std::sync::{Arc, PoisonError};

use encryption::{KeyError, KeyId, MasterKeys};
use env::recipes;
use types::VolumeId;

use super::state::Store;
use crate::error::StoreError;
use crate::pages::file::distinct;
use crate::sync::lock;

/// How a store is encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Encryption {
    /// The master keys that open it, newest first; none if it does not encrypt.
    pub master_keys: Vec<KeyId>,
    /// Bytes of page files that are not encrypted.
    pub unencrypted_bytes: u64,
}

impl Store {
    /// How it is encrypted.
    #[must_use]
    pub fn encryption(&self) -> Encryption {
        let files = self
            .all_segments()
            .into_iter()
            .flat_map(|segment| Vec::from_iter(distinct(&segment.read().files).cloned()));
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
        let dropping = (!self.unused_keys().is_empty()).then(|| lock(&self.dropping));
        let removes = dropping.is_some() && !lock(&self.log).owes_notes();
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
