//! The node's copy of control metadata, in the file `metadata` of its data directory (rule N19).
//!
//! The file is one header line, `sixfold-metadata-1 INCARNATION CRC`, then JSON; the CRC32C covers the JSON. It is
//! replaced atomically. A missing or damaged file loses nothing while the control store lives: the next heartbeat
//! restores it.
//!
//! While that file is large, changes are appended to `metadata.changes` instead, until they are as large. Each is a line:
//! the CRC32C of the first file's JSON, that of its own, and its JSON. Lines count up to the first that does not match both.

use std::collections::BTreeSet;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::Context as _;
use env::{Disk, File, Mode, recipes};
use registry::changes::SegmentName;
use registry::{
    CopyMember, Inventory, MetadataSummary, NodeMetadata, NodeRegistration, SegmentCopy, Tombstone,
    VolumeDescription,
};
use serde::{Deserialize, Serialize};
use types::{Incarnation, Lsn, SegmentId, VolumeId};
use wire::{Peer, SegmentReport, SegmentSpec};

const FILE: &str = "metadata";
const FORMAT: &str = "sixfold-metadata-1";
const CHANGES_FILE: &str = "metadata.changes";
/// Up to this size the file is replaced at every change.
const SMALL_BYTES: usize = 64 << 10;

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
    /// Counts the updates of `metadata`.
    revision: u64,
    /// Whether the file has all of `metadata`.
    is_saved: bool,
    /// None while the next change has to replace the file.
    journal: Option<Journal>,
}

/// The changes since the file was written.
struct Journal {
    /// The file's CRC and its length.
    base: (u32, usize),
    file: Option<Arc<dyn File>>,
    bytes: usize,
}

/// New facts, and the segments that are no longer the node's.
#[derive(Serialize, Deserialize)]
struct Amendment {
    changed: NodeMetadata,
    left: Vec<SegmentName>,
}

impl Amendment {
    fn apply(&self, to: &mut NodeMetadata) {
        let Amendment { changed, left } = self;
        to.duty = changed.duty.or(to.duty);
        let is_new = |one: &&Tombstone| to.deleted.iter().all(|known| known.id != one.id);
        let deleted: Vec<Tombstone> = changed.deleted.iter().filter(is_new).cloned().collect();
        if !deleted.is_empty() || !left.is_empty() {
            let left: BTreeSet<_> = left.iter().map(|one| (one.volume, one.group)).collect();
            let is_deleted = |id: VolumeId| deleted.iter().any(|one| one.id == id);
            to.segments
                .retain(|one| !is_deleted(one.volume) && !left.contains(&(one.volume, one.group)));
            let has_left = |id: VolumeId| left.iter().any(|(volume, _)| *volume == id);
            let is_held =
                |id: VolumeId| to.segments.binary_search_by_key(&id, |one| one.volume).is_ok();
            to.volumes.retain(|one| !is_deleted(one.id) && (is_held(one.id) || !has_left(one.id)));
        }
        to.deleted.extend(deleted);
        for place in &changed.segments {
            match to
                .segments
                .binary_search_by_key(&(place.volume, place.group), |one| (one.volume, one.group))
            {
                Ok(at) => to.segments[at].clone_from(place),
                Err(at) => to.segments.insert(at, place.clone()),
            }
        }
        changed.volumes.iter().for_each(|volume| to.describe(volume));
    }
}

fn line(base: u32, json: &[u8]) -> Vec<u8> {
    [format!("{base:08x} {:08x} ", crc32c::crc32c(json)).as_bytes(), json, b"\n"].concat()
}

/// The changes that belong to the file with this CRC.
fn amendments(base: u32, content: &[u8]) -> impl Iterator<Item = Amendment> {
    content.split_inclusive(|byte| *byte == b'\n').map_while(move |found| {
        let json = found.get(line(0, b"").len() - 1..found.len() - 1)?;
        (line(base, json) == found).then(|| serde_json::from_slice(json).ok())?
    })
}

fn header(disk: Incarnation, json: &[u8]) -> String {
    format!("{FORMAT} {disk} {:08x}\n", crc32c::crc32c(json))
}

fn decode(disk: Incarnation, content: &[u8], changes: &[u8]) -> Option<NodeMetadata> {
    let (first, json) = content.split_at(content.iter().position(|byte| *byte == b'\n')? + 1);
    let mut metadata =
        (first == header(disk, json).as_bytes()).then(|| serde_json::from_slice(json).ok())??;
    amendments(crc32c::crc32c(json), changes).for_each(|change| change.apply(&mut metadata));
    Some(metadata)
}

impl Metadata {
    /// Reads the file, if there is one of this disk.
    pub(crate) fn load(disk: Arc<dyn Disk>, dir: &Path, node: &NodeRegistration) -> Metadata {
        let path = dir.join(FILE);
        let found = match recipes::read_all(&*disk, &path) {
            Ok(None) => Some(NodeMetadata::default()),
            Ok(Some(content)) => {
                let changes = recipes::read_all(&*disk, &dir.join(CHANGES_FILE));
                changes.ok().and_then(|changes| {
                    decode(node.incarnation, &content, &changes.unwrap_or_default())
                })
            }
            Err(_) => None,
        };
        let metadata = found.unwrap_or_else(|| {
            tracing::warn!(file = %path.display(), "metadata file is unreadable; the control plane will send it again");
            NodeMetadata::default()
        });
        Metadata {
            disk,
            path,
            known: Mutex::new(Known {
                node: node.clone(),
                metadata,
                revision: 0,
                is_saved: true,
                journal: None,
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        env::lock(&self.known)
    }

    /// Notes how the node registers from now on. A recovery records the same, so that the node is accepted afterwards.
    pub(crate) fn registers_as(&self, node: NodeRegistration) {
        self.lock().node = node;
    }

    /// Takes all that the control plane has for this node.
    pub(crate) fn update(
        &self,
        update: &NodeMetadata,
        holds: &BTreeSet<VolumeId>,
    ) -> anyhow::Result<()> {
        let mut known = self.lock();
        let before = known.metadata.clone();
        known.metadata.merge(update, holds);
        known.revision += 1;
        known.is_saved &= known.metadata == before;
        self.save(&mut known)
    }

    /// Takes what has changed; durable on return.
    pub(crate) fn amend(
        &self,
        changed: NodeMetadata,
        left: Vec<SegmentName>,
    ) -> anyhow::Result<()> {
        let (mut known, change) = (self.lock(), Amendment { changed, left });
        change.apply(&mut known.metadata);
        known.revision += 1;
        let was_saved = std::mem::take(&mut known.is_saved);
        let has_room = |journal: &Journal| {
            was_saved && journal.base.1 > SMALL_BYTES && journal.bytes < journal.base.1
        };
        if let Some(mut journal) = known.journal.take().filter(has_room) {
            self.append(&mut journal, &serde_json::to_vec(&change)?)?;
            (known.is_saved, known.journal) = (true, Some(journal));
        }
        self.save(&mut known)
    }

    fn append(&self, journal: &mut Journal, json: &[u8]) -> anyhow::Result<()> {
        let (path, line) = (self.path.with_file_name(CHANGES_FILE), line(journal.base.0, json));
        let file = match &journal.file {
            Some(file) => Arc::clone(file),
            None => self.disk.open(&path, Mode::Create)?,
        };
        file.write_at(journal.bytes as u64, &[IoSlice::new(&line)])?;
        match journal.file {
            Some(_) => file.sync()?,
            None => recipes::publish(&*self.disk, &path, &*file)?,
        }
        (journal.file, journal.bytes) = (Some(file), journal.bytes + line.len());
        Ok(())
    }

    /// Stores a volume's description, given as JSON; durable on return.
    pub(crate) fn describe(&self, json: &[u8]) -> anyhow::Result<()> {
        let volumes = vec![serde_json::from_slice(json).context("not a volume description")?];
        self.amend(NodeMetadata { volumes, ..NodeMetadata::default() }, Vec::new())
    }

    /// Writes whatever the file lacks.
    pub(crate) fn flush(&self) -> anyhow::Result<()> {
        self.save(&mut self.lock())
    }

    fn save(&self, known: &mut Known) -> anyhow::Result<()> {
        if !known.is_saved {
            known.journal = None;
            let json = serde_json::to_vec(&known.metadata)?;
            let content = [header(known.node.incarnation, &json).as_bytes(), &json].concat();
            recipes::replace(&*self.disk, &self.path, &content)?;
            let changes = self.path.with_file_name(CHANGES_FILE);
            if let Some(dir) =
                changes.parent().filter(|_| self.disk.open(&changes, Mode::Read).is_ok())
            {
                recipes::remove_all(&*self.disk, dir, &[CHANGES_FILE.to_owned()])?;
            }
            known.journal =
                Some(Journal { base: (crc32c::crc32c(&json), json.len()), file: None, bytes: 0 });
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

    pub(crate) fn revision(&self) -> u64 {
        self.lock().revision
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
        let duty = |content: &[u8]| decode(Incarnation(7), content, b"").map(|found| found.duty);
        assert_eq!(duty(&content), Some(Some(registry::Duty::Draining)));
        assert_eq!(decode(Incarnation(8), &content, b""), None);
        for at in 0..content.len() {
            let mut damaged = content.clone();
            damaged[at] ^= 1;
            assert_eq!((duty(&damaged), duty(&content[..at])), (None, None), "byte {at}");
        }
    }

    #[test]
    fn changes_to_a_large_file_are_appended_and_count_up_to_the_first_torn_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let node = serde_json::json!({ "name": "a1", "az": "a", "address": "", "incarnation": Incarnation(7).to_string(), "cluster": null, "pid": 1 });
        let node = serde_json::from_value(node).expect("a registration");
        let load = || Metadata::load(Arc::new(env::RealDisk), dir.path(), &node);
        let read = |name| std::fs::read(dir.path().join(name)).unwrap_or_default();
        let (volume, metadata) = (VolumeId(1), load());
        let places = |groups: std::ops::Range<u32>, membership_epoch| {
            let place = |group| registry::SegmentPlace {
                volume,
                group,
                membership_epoch,
                members: Vec::new(),
                joining: Vec::new(),
                fresh: true,
            };
            NodeMetadata { segments: groups.map(place).collect(), ..NodeMetadata::default() }
        };
        metadata.update(&places(0..1000, 1), &BTreeSet::new()).expect("written");
        let (base, mut states) = (read(FILE), vec![metadata.lock().metadata.clone()]);
        for group in 0..3 {
            let left = vec![SegmentName { volume, group: 500 + group }];
            metadata.amend(places(group..group + 1, 2), left).expect("appended");
            states.push(metadata.lock().metadata.clone());
        }
        assert_eq!((read(FILE), states[3].segments.len()), (base.clone(), 997));
        assert_eq!(load().lock().metadata, states[3]);
        let changes = read(CHANGES_FILE);
        for cut in (0..changes.len()).step_by(7) {
            let whole = changes[..cut].iter().filter(|byte| **byte == b'\n').count();
            assert_eq!(
                decode(Incarnation(7), &base, &changes[..cut]).as_ref(),
                Some(&states[whole])
            );
        }
        // After a restart, the next change replaces the file.
        load().amend(places(1000..1001, 1), Vec::new()).expect("written");
        assert!(read(CHANGES_FILE).is_empty());
        assert_eq!(
            decode(Incarnation(7), &read(FILE), &changes).map(|found| found.segments.len()),
            Some(998)
        );
    }
}
