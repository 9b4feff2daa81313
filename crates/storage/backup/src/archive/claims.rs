//! The last claim that was made for each volume's backup. Every node keeps them in a file, so whichever archives a
//! volume next knows an empty or replaced location from a new one, also after all have restarted (rule B20).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use registry::{ArchiverOrder, BackupClaim};
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::VolumeId;

/// See the module's description.
pub(super) struct Claims {
    path: Option<PathBuf>,
    known: BTreeMap<String, BackupClaim>,
}

impl Claims {
    /// A file that cannot be read counts as empty: the control plane or the other nodes know the same.
    pub fn load(path: Option<PathBuf>) -> Claims {
        Claims { known: load_json(path.as_deref()), path }
    }

    /// Another file in the same directory.
    pub fn beside(&self, name: &str) -> Option<PathBuf> {
        self.path.as_ref().map(|path| path.with_file_name(name))
    }

    /// The generation that last claimed the volume's backup at this location.
    pub fn generation(&self, volume: VolumeId, url: &str) -> Option<u64> {
        let claim = self.known.get(&volume.to_string()).filter(|claim| claim.url == url);
        claim.map(|claim| claim.generation)
    }

    /// Takes the orders for all volumes that are backed up.
    pub fn learn(&mut self, orders: &[ArchiverOrder]) {
        let claim = |order: &ArchiverOrder| {
            let volume = order.volume.to_string();
            let claim = order.claim.as_ref().or(self.known.get(&volume))?.clone();
            Some((volume, claim))
        };
        let known: BTreeMap<_, _> = orders.iter().filter_map(claim).collect();
        if orders.is_empty() || known == self.known {
            return;
        }
        self.known = known;
        store_json(self.path.as_deref(), &self.known);
    }
}

pub(super) fn load_json<T: DeserializeOwned + Default>(path: Option<&Path>) -> T {
    let content = path.and_then(|path| fs::read(path).ok());
    content.and_then(|content| serde_json::from_slice(&content).ok()).unwrap_or_default()
}

/// A failure is only logged, since the other nodes store the same.
pub(super) fn store_json(path: Option<&Path>, value: &impl Serialize) {
    let Some(path) = path else { return };
    let store =
        || -> anyhow::Result<()> { Ok(durable::replace(path, serde_json::to_vec(value)?)?) };
    if let Err(error) = store() {
        tracing::warn!(%error, path = %path.display(), "cannot store the backups' settings");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_outlasts_a_restart_and_counts_only_for_its_location() {
        let dir = tempfile::tempdir().expect("a directory");
        let load = || Claims::load(Some(dir.path().join("claims")));
        let mut order = ArchiverOrder::default();
        (order.volume, order.claim) = (VolumeId(1), Some(BackupClaim::new("s3://a".to_owned(), 7)));
        load().learn(&[order.clone()]);
        // A control plane that has just started knows none.
        order.claim = None;
        load().learn(&[order]);
        assert_eq!(
            ["s3://a", "s3://b"].map(|url| load().generation(VolumeId(1), url)),
            [Some(7), None]
        );
    }
}
