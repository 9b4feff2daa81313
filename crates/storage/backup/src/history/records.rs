//! What is recorded about all names: the tenures, and each volume's newest index.

use registry::Tenure;

use crate::format::index::Index;

/// The tenures that were recorded, and the indexes that stand in where none were.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct History {
    /// As from [`tenures`](super::tenures).
    pub tenures: Vec<Tenure>,
    /// The volumes' newest indexes, oldest backup first.
    pub indexes: Vec<Index>,
}

impl History {
    /// The history that these tell.
    #[must_use]
    pub fn new(tenures: Vec<Tenure>, indexes: Vec<Index>) -> History {
        History { tenures, indexes }
    }

    /// A volume's index, if it has one that can be read.
    #[must_use]
    pub fn index(&self, volume: types::VolumeId) -> Option<&Index> {
        self.indexes.iter().find(|index| index.volume == volume)
    }
}
