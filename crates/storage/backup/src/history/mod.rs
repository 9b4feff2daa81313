//! Which volume had a name when (rules B30 to B32). Restores, listings and deletions all ask this.
//!
//! Reading order: `stored` (the tenures in the bucket), here, `name` (the answers for one name).

mod name;
mod stored;
#[cfg(test)]
mod tests;

pub use name::{Name, Period};
use registry::Tenure;
pub use stored::tenures;
pub(crate) use stored::{forget_unused, record};

use crate::format::index::Index;

/// The tenures that were recorded, and the indexes that stand in where none were.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct History {
    /// As from [`tenures`].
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

    /// What it says about one name.
    #[must_use]
    pub fn of<'a>(&'a self, name: &'a str) -> Name<'a> {
        Name::new(self, name)
    }

    /// A volume's index, if it has one that can be read.
    #[must_use]
    pub fn index(&self, volume: types::VolumeId) -> Option<&Index> {
        self.indexes.iter().find(|index| index.volume == volume)
    }
}
