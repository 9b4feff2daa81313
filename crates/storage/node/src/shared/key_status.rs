//! Which master keys open this disk, as heartbeats report it.

use std::sync::Mutex;

use encryption::KeyId;
use registry::NodeEncryption;
use segstore::Store;

/// What heartbeats say about encryption. It is a copy, because they must not wait for the disk.
pub(crate) struct EncryptionStatus(Mutex<NodeEncryption>);

impl EncryptionStatus {
    pub(crate) fn of(store: &Store) -> EncryptionStatus {
        EncryptionStatus(Mutex::new(report(store)))
    }

    pub(crate) fn get(&self) -> NodeEncryption {
        env::lock(&self.0).clone()
    }

    pub(crate) fn set(&self, report: NodeEncryption) {
        *env::lock(&self.0) = report;
    }
}

/// The report of a disk that these master keys open.
pub(crate) fn report_of(ids: &[KeyId]) -> NodeEncryption {
    let master_keys = ids.iter().map(KeyId::to_string).collect();
    NodeEncryption { master_keys, has_unencrypted_files: false }
}

pub(crate) fn report(store: &Store) -> NodeEncryption {
    let found = store.encryption();
    let has_unencrypted_files = !found.master_keys.is_empty() && found.unencrypted_bytes > 0;
    NodeEncryption { has_unencrypted_files, ..report_of(&found.master_keys) }
}
