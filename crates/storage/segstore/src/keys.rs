//! The keys of an encrypted store: one per volume, in the file `keys`, wrapped by the master keys.
//!
//! A volume's key seals its log entries (`log::sealed`) and the keys of its page files (`pages::file_key`).
//! It is durable before anything is written with it, and is removed once no segment and no page file needs
//! it (S24, S25; `store::key_maintenance`).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use encryption::{Key, KeyError, KeyId, MasterKeys, Zeroizing, wrap};
use env::{Disk, DiskError, ErrorKind, Operation, recipes};
use types::{Incarnation, VolumeId};

use crate::error::StoreError;
use crate::identity::Identity;
use crate::sync::lock;

const FILE: &str = "keys";
const VOLUME_ID: usize = 16;

pub(crate) type Table = BTreeMap<VolumeId, Arc<Key>>;

/// The volume keys of a store; there are none if it does not encrypt.
pub(crate) struct Keys {
    disk: Arc<dyn Disk>,
    pub(crate) path: PathBuf,
    context: Vec<u8>,
    pub(crate) table: RwLock<Table>,
    /// Held while the file is replaced, so that appends, which read `table`, do not wait for that.
    pub(crate) saved: Option<Mutex<Saved>>,
}

pub(crate) struct Saved {
    pub(crate) masters: MasterKeys,
    /// The content of the file.
    pub(crate) content: Option<Vec<u8>>,
}

impl Saved {
    /// The master keys that open the file.
    pub(crate) fn wrapped_by(&self) -> Vec<KeyId> {
        self.content.as_ref().and_then(|content| wrap::wrapped_by(content).ok()).unwrap_or_default()
    }
}

fn context(incarnation: Incarnation) -> Vec<u8> {
    [b"node".as_slice(), &incarnation.0.to_le_bytes()].concat()
}

pub(crate) fn wrap_table(masters: &MasterKeys, context: &[u8], table: &Table) -> Vec<u8> {
    let mut secret = Zeroizing::new(Vec::with_capacity(table.len() * (VOLUME_ID + Key::SIZE)));
    for (volume, key) in table {
        secret.extend_from_slice(&volume.0.to_le_bytes());
        secret.extend_from_slice(key.expose());
    }
    wrap::wrap(masters, context, &secret)
}

pub(crate) fn unwrap_table(
    masters: Option<&MasterKeys>,
    context: &[u8],
    wrapped: &[u8],
) -> Result<Table, KeyError> {
    let entry = |entry: &[u8]| {
        let (volume, key) = entry.split_first_chunk::<VOLUME_ID>()?;
        Some((VolumeId(u128::from_le_bytes(*volume)), Arc::new(Key::from_slice(key)?)))
    };
    let secret = wrap::unwrap(masters, context, wrapped)?;
    let table: Option<Table> = secret.chunks(VOLUME_ID + Key::SIZE).map(entry).collect();
    table.ok_or(KeyError::Corrupt("invalid length"))
}

/// The file's content and its keys.
fn read(
    disk: &dyn Disk,
    dir: &Path,
    incarnation: Incarnation,
    masters: Option<&MasterKeys>,
) -> Result<(Option<Vec<u8>>, Table), StoreError> {
    let path = dir.join(FILE);
    let Some(content) = recipes::read_all(disk, &path)? else { return Ok((None, Table::new())) };
    match unwrap_table(masters, &context(incarnation), &content) {
        Ok(table) => Ok((Some(content), table)),
        Err(error @ KeyError::Corrupt(_)) => Err(StoreError::Foreign(format!(
            "cannot use {}: {error}; empty the directory and the node will be rebuilt from its peers",
            path.display()
        ))),
        Err(error) => Err(StoreError::Foreign(format!("cannot open {}: {error}", dir.display()))),
    }
}

impl Keys {
    /// Reads the keys of the store in `dir`, and writes nothing.
    pub(crate) fn load(
        disk: Arc<dyn Disk>,
        dir: &Path,
        incarnation: Incarnation,
        masters: Option<&MasterKeys>,
    ) -> Result<Keys, StoreError> {
        let (content, table) = read(&*disk, dir, incarnation, masters)?;
        let saved = masters.map(|masters| Mutex::new(Saved { masters: masters.clone(), content }));
        let (path, context, table) = (dir.join(FILE), context(incarnation), RwLock::new(table));
        Ok(Keys { disk, path, context, table, saved })
    }

    pub(crate) fn encrypts(&self) -> bool {
        self.saved.is_some()
    }

    pub(crate) fn get(&self, volume: VolumeId) -> Option<Arc<Key>> {
        self.table.read().unwrap_or_else(PoisonError::into_inner).get(&volume).cloned()
    }

    /// The key of a volume that has a segment here. Without it nothing may be written.
    pub(crate) fn for_writing(&self, volume: VolumeId) -> Result<Arc<Key>, DiskError> {
        self.get(volume).ok_or_else(|| DiskError {
            operation: Operation::Read,
            path: self.path.clone(),
            offset: 0,
            kind: ErrorKind::Missing,
            detail: format!("there is no key for volume {volume}"),
        })
    }

    /// The error for data that the volume's key does not open. That is not damage: nothing is repaired.
    pub(crate) fn do_not_fit(&self, volume: VolumeId) -> StoreError {
        StoreError::Foreign(format!(
            "volume {volume} is encrypted on this node, but {} is missing or lacks its key; put the \
             file back, or empty the directory and the node will be rebuilt from its peers",
            self.path.display()
        ))
    }

    /// Gives a volume a durable key, if the store encrypts. The key stays while the result is held.
    pub(crate) fn ensure(&self, volume: VolumeId) -> Result<Option<Arc<Key>>, DiskError> {
        Ok(self.ensure_all(&[volume])?.pop())
    }

    /// The same for several. Also wraps the file anew if the master keys have changed.
    pub(crate) fn ensure_all(&self, volumes: &[VolumeId]) -> Result<Vec<Arc<Key>>, DiskError> {
        let Some(saved) = &self.saved else { return Ok(Vec::new()) };
        let (mut saved, mut table) = (lock(saved), self.snapshot());
        let before = table.len();
        let mut key = |volume: &VolumeId| {
            Arc::clone(table.entry(*volume).or_insert_with(|| Arc::new(Key::generate())))
        };
        let keys = volumes.iter().map(&mut key).collect();
        if table.len() > before || saved.wrapped_by() != saved.masters.ids() {
            self.save(&mut saved, table)?;
        }
        Ok(keys)
    }

    pub(crate) fn snapshot(&self) -> Table {
        self.table.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Makes `table` durable, then visible.
    pub(crate) fn save(&self, saved: &mut Saved, table: Table) -> Result<(), DiskError> {
        let content = wrap_table(&saved.masters, &self.context, &table);
        recipes::replace(&*self.disk, &self.path, &content)?;
        saved.content = Some(content);
        *self.table.write().unwrap_or_else(PoisonError::into_inner) = table;
        Ok(())
    }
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
