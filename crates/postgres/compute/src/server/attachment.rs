//! What a restarted daemon must know of the server it finds running.

use std::path::Path;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use types::{Epoch, Timeline, VolumeId};

use crate::server::files::{replace_durably, replace_file};

/// Describes a running server, and so need not outlast a loss of power.
const FILE: &str = "attachment.json";
/// The volume alone, which must (rule D242). It rarely changes, so a failover waits for no sync.
const VOLUME_FILE: &str = "last_volume";

/// The epoch that a running server belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attachment {
    /// The volume.
    pub volume: VolumeId,
    /// The epoch that the daemon last opened it in.
    pub epoch: Epoch,
    /// The timeline that the server writes.
    pub timeline: Timeline,
    /// Identifies the cluster in its WAL.
    pub system_id: u64,
    /// `wal_segment_size`.
    pub segment_size: u32,
}

#[derive(Serialize, Deserialize)]
struct Text {
    volume: String,
    epoch: u64,
    timeline: u32,
    system_id: u64,
    segment_size: u32,
}

fn stored_volume(instance: &Path) -> Option<VolumeId> {
    std::fs::read_to_string(instance.join(VOLUME_FILE)).ok()?.parse().ok()
}

impl Attachment {
    /// Writes it into the instance's directory.
    ///
    /// # Errors
    /// When the file system refuses.
    pub fn save(&self, instance: &Path) -> anyhow::Result<()> {
        let text = Text {
            volume: self.volume.to_string(),
            epoch: self.epoch.0,
            timeline: self.timeline.0,
            system_id: self.system_id,
            segment_size: self.segment_size,
        };
        if stored_volume(instance) != Some(self.volume) {
            replace_durably(&instance.join(VOLUME_FILE), text.volume.as_bytes())?;
        }
        replace_file(&instance.join(FILE), &serde_json::to_vec(&text)?)
    }

    /// The volume that the instance's directory was last used to write.
    pub(crate) fn last_volume(instance: &Path) -> Option<VolumeId> {
        // Earlier releases write only the first.
        Attachment::load(instance).ok().map(|last| last.volume).or_else(|| stored_volume(instance))
    }

    /// Reads it.
    ///
    /// # Errors
    /// When there is none, or it is damaged.
    pub fn load(instance: &Path) -> anyhow::Result<Attachment> {
        let path = instance.join(FILE);
        let bytes =
            std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let text: Text = serde_json::from_slice(&bytes)
            .with_context(|| format!("{} is damaged", path.display()))?;
        Ok(Attachment {
            volume: text.volume.parse()?,
            epoch: Epoch(text.epoch),
            timeline: Timeline(text.timeline),
            system_id: text.system_id,
            segment_size: text.segment_size,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_volume_is_known_although_the_attachment_comes_back_empty() {
        let scratch = tempfile::tempdir().expect("a directory");
        assert_eq!(Attachment::last_volume(scratch.path()), None);
        for volume in [VolumeId(1), VolumeId(2)] {
            let (epoch, timeline) = (Epoch(1), Timeline(1));
            let attachment = Attachment { volume, epoch, timeline, system_id: 1, segment_size: 1 };
            attachment.save(scratch.path()).expect("saved");
            std::fs::write(scratch.path().join(FILE), "").expect("emptied");
            assert_eq!(Attachment::last_volume(scratch.path()), Some(volume));
        }
    }
}
