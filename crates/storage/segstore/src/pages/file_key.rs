//! A page file's own random key. The file's manifest entry holds it, sealed with the key of the volume that
//! wrote the file. So a file can be linked or copied as it is; only that entry is sealed again for another node.

use std::sync::Arc;

use encryption::{Key, OVERHEAD, Zeroizing};

use super::block::Binding;

/// Stands for the file's key where a context has a block's offset.
const KEY_OFFSET: u64 = u64::MAX;

/// A file's key as the manifest has it.
pub(crate) type SealedKey = [u8; Key::SIZE + OVERHEAD];

/// A file's key.
pub(crate) struct FileKey {
    pub(crate) key: Key,
    pub(crate) sealed: SealedKey,
    /// Keeps the volume's key in the store for as long as the file.
    _volume: Arc<Key>,
}

impl FileKey {
    pub(super) fn seal(key: Key, volume: Arc<Key>, binding: Binding) -> FileKey {
        let mut sealed = key.expose().to_vec();
        volume.seal(&binding.context(KEY_OFFSET), &mut sealed);
        let sealed = sealed.try_into().expect("a sealed key has a fixed length");
        FileKey { key, sealed, _volume: volume }
    }

    pub(super) fn open(sealed: SealedKey, volume: Arc<Key>, binding: Binding) -> Option<FileKey> {
        let mut secret = Zeroizing::new(sealed.to_vec());
        volume.open(&binding.context(KEY_OFFSET), &mut secret).ok()?;
        Some(FileKey { key: Key::from_slice(&secret)?, sealed, _volume: volume })
    }
}
