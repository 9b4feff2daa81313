//! One snapshot.

use backup::Time;
use backup::format::index::Image;
use types::{Lsn, VolumeId};

/// A snapshot.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Snapshot {
    /// The name that its user gave.
    pub name: String,
    /// Its key in the backup.
    pub key: String,
    /// The volume whose backup has it.
    pub volume: VolumeId,
    /// When it was taken.
    pub time: Time,
    /// Where its log ends.
    pub lsn: Lsn,
}

impl Snapshot {
    pub(super) fn new(volume: VolumeId, name: &str, key: &str, image: &Image) -> Snapshot {
        Snapshot {
            name: name.to_owned(),
            key: key.to_owned(),
            volume,
            time: image.through,
            lsn: image.end,
        }
    }
}
