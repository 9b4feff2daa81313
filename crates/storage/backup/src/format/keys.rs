//! Where each object is stored, relative to the backup's location.

use types::VolumeId;

/// Names the cluster that writes here.
pub const OWNER: &str = "owner";
/// Has one folder per volume.
pub const VOLUMES: &str = "volumes";
/// Has the history of names.
pub(crate) const NAMES: &str = "names";

/// The folders of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Folder {
    /// One empty object per start of an archiver.
    Claims,
    /// Indexes; only the newest counts.
    Index,
    /// Log objects.
    Log,
    /// Chunks of images.
    Chunks,
    /// One empty object per snapshot that is wanted.
    Snapshots,
    /// One object per image that a lazily restored volume is reading.
    Pins,
}

impl Folder {
    /// Its path.
    #[must_use]
    pub fn of(self, volume: VolumeId) -> String {
        let name = match self {
            Folder::Claims => "claims",
            Folder::Index => "index",
            Folder::Log => "log",
            Folder::Chunks => "chunks",
            Folder::Snapshots => "snapshots",
            Folder::Pins => "pins",
        };
        format!("{VOLUMES}/{volume}/{name}")
    }
}

/// An object that an archiver wrote. No name is used twice (rule B7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// Its folder.
    pub folder: Folder,
    /// The archiver's generation.
    pub generation: u64,
    /// Its number.
    pub number: u64,
}

impl Name {
    /// Its key.
    #[must_use]
    pub fn key(self, volume: VolumeId) -> String {
        format!("{}/{:016x}-{:012x}", self.folder.of(volume), self.generation, self.number)
    }

    /// The name of an entry of `folder`; `None` if no archiver wrote it.
    #[must_use]
    pub fn parse(folder: Folder, entry: &str) -> Option<Name> {
        let hex = |text: &str, digits: usize| {
            let number = u64::from_str_radix(text, 16).ok()?;
            (format!("{number:0digits$x}") == text).then_some(number)
        };
        let (generation, number) = entry.split_once('-')?;
        Some(Name { folder, generation: hex(generation, 16)?, number: hex(number, 12)? })
    }
}
