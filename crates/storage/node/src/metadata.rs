//! The node's copy of control metadata, in the file `metadata` of its data directory (rule N19).
//!
//! The file is one header line, `sixfold-metadata-1 INCARNATION CRC`, then JSON; the CRC32C covers the JSON. It is
//! replaced atomically. A missing or damaged file loses nothing while the control store lives: the next heartbeat
//! restores it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::Context as _;
use env::{Disk, recipes};
use registry::{
    CopyMember, Inventory, MetadataSummary, NodeMetadata, NodeRegistration, SegmentCopy,
    VolumeDescription,
};
use types::{Incarnation, Lsn, SegmentId, VolumeId};
use wire::{Peer, SegmentReport, SegmentSpec};

const FILE: &str = "metadata";
const FORMAT: &str = "sixfold-metadata-1";

/// The file and its content.
pub(crate) struct Metadata {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    known: Mutex<Known>,
}

struct Known {
    /// The node as it registers now.
    node: NodeRegistration,
    metadata: NodeMetadata,
    /// Whether the file has all of `metadata`.
    is_saved: bool,
}

fn header(disk: Incarnation, json: &[u8]) -> String {
    format!("{FORMAT} {disk} {:08x}\n", crc32c::crc32c(json))
}

fn decode(disk: Incarnation, content: &[u8]) -> Option<NodeMetadata> {
    let (first, json) = content.split_at(content.iter().position(|byte| *byte == b'\n')? + 1);
    (first == header(disk, json).as_bytes()).then(|| serde_json::from_slice(json).ok())?
}

impl Metadata {
    /// Reads the file, if there is one of this disk.
    pub(crate) fn load(disk: Arc<dyn Disk>, dir: &Path, node: &NodeRegistration) -> Metadata {
        let path = dir.join(FILE);
        let found = match recipes::read_all(&*disk, &path) {
            Ok(None) => Some(NodeMetadata::default()),
            Ok(Some(content)) => decode(node.incarnation, &content),
            Err(_) => None,
        };
        let metadata = found.unwrap_or_else(|| {
            tracing::warn!(file = %path.display(), "metadata file is unreadable; the control plane will send it again");
            NodeMetadata::default()
        });
        Metadata {
            disk,
            path,
            known: Mutex::new(Known { node: node.clone(), metadata, is_saved: true }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        env::lock(&self.known)
    }

    /// Notes how the node registers from now on. A recovery records the same, so that the node is accepted afterwards.
    pub(crate) fn registers_as(&self, node: NodeRegistration) {
        self.lock().node = node;
    }

    /// Takes what a heartbeat's answer says, and writes whatever the file lacks.
    pub(crate) fn update(
        &self,
        update: Option<&NodeMetadata>,
        holds: &BTreeSet<VolumeId>,
    ) -> anyhow::Result<()> {
        match update {
            Some(update) => self.change(|known| known.merge(update, holds)),
            None => self.save(&mut self.lock()),
        }
    }

    /// Stores a volume's description, given as JSON; durable on return.
    pub(crate) fn describe(&self, json: &[u8]) -> anyhow::Result<()> {
        let volume: VolumeDescription =
            serde_json::from_slice(json).context("not a volume description")?;
        self.change(|known| known.describe(&volume))
    }

    fn change(&self, change: impl FnOnce(&mut NodeMetadata)) -> anyhow::Result<()> {
        let mut known = self.lock();
        let before = known.metadata.clone();
        change(&mut known.metadata);
        known.is_saved &= known.metadata == before;
        self.save(&mut known)
    }

    fn save(&self, known: &mut Known) -> anyhow::Result<()> {
        if !known.is_saved {
            let json = serde_json::to_vec(&known.metadata)?;
            let content = [header(known.node.incarnation, &json).as_bytes(), &json].concat();
            recipes::replace(&*self.disk, &self.path, &content)?;
            known.is_saved = true;
        }
        Ok(())
    }

    /// A volume's name, also after it was deleted.
    pub(crate) fn name_of(&self, id: VolumeId) -> Option<String> {
        let known = &self.lock().metadata;
        let deleted = || known.deleted.iter().find(|one| one.id == id).map(|one| &one.name);
        known.volumes.iter().find(|one| one.id == id).map(|one| &one.name).or_else(deleted).cloned()
    }

    /// A volume's description, as far as it has arrived.
    pub(crate) fn description(&self, id: VolumeId) -> Option<VolumeDescription> {
        self.lock().metadata.volumes.iter().find(|one| one.id == id).cloned()
    }

    pub(crate) fn summary(&self, copies: &[SegmentCopy]) -> MetadataSummary {
        self.lock().metadata.summary(copies)
    }

    /// The inventory with these segments, as JSON.
    pub(crate) fn inventory(&self, copies: Vec<SegmentCopy>) -> serde_json::Result<Vec<u8>> {
        let known = self.lock();
        serde_json::to_vec(&Inventory {
            node: known.node.clone(),
            metadata: known.metadata.clone(),
            copies,
        })
    }
}

/// A segment's state; with its members if `spec` is given.
pub(crate) fn copy_of(
    id: SegmentId,
    report: &SegmentReport,
    spec: Option<&SegmentSpec>,
) -> SegmentCopy {
    let member = |peer: &Peer| CopyMember {
        node: peer.holder.node,
        since: peer.holder.since.0,
        address: peer.address.clone(),
    };
    SegmentCopy {
        volume: id.volume,
        group: id.group.0,
        sealed: report.sealed.0,
        timeline: report.history.entries().last().map_or(0, |entry| entry.timeline.0),
        has_data: report.scl > Lsn::ZERO,
        full: report.full,
        since: report.since.0,
        membership_epoch: spec.map_or(report.membership, |spec| spec.membership).0,
        members: spec.iter().flat_map(|spec| &spec.members).map(member).collect(),
        joining: spec.iter().flat_map(|spec| &spec.joining).map(member).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_with_any_byte_changed_or_cut_or_of_another_disk_is_not_believed() {
        let json = br#"{"duty":"draining"}"#;
        let content = [header(Incarnation(7), json).as_bytes(), json].concat();
        let duty = |content: &[u8]| decode(Incarnation(7), content).map(|found| found.duty);
        assert_eq!(duty(&content), Some(Some(registry::Duty::Draining)));
        assert_eq!(decode(Incarnation(8), &content), None);
        for at in 0..content.len() {
            let mut damaged = content.clone();
            damaged[at] ^= 1;
            assert_eq!((duty(&damaged), duty(&content[..at])), (None, None), "byte {at}");
        }
    }
}
