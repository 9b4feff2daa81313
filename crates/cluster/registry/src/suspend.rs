//! Suspension: no instance may open a volume while a command works on a copy that is to replace it.

use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::{Client, Error, VolumeInfo, text};

/// A step of a suspension. `epoch` is the volume's in the answer to [`Suspend::Begin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum Suspend {
    /// Fences the writer. The suspension ends by itself unless it is renewed every few seconds.
    Begin,
    /// Extends the suspension.
    Renew {
        /// Identifies the suspension.
        epoch: u64,
    },
    /// Lets instances open the volume again.
    End {
        /// Identifies the suspension.
        epoch: u64,
    },
    /// Moves the volume's name like a rewind, provided that it was suspended all along.
    Switch {
        /// Identifies the suspension.
        epoch: u64,
        /// The volume that takes the name.
        #[serde(with = "text")]
        to: VolumeId,
    },
}

impl Client {
    /// Takes a step of a suspension, and returns the suspended volume as it is then.
    ///
    /// # Errors
    /// `Changed` when the suspension has lapsed; `TooFewNodes` when the volume cannot be fenced now.
    pub fn suspend(&self, volume: VolumeId, step: &Suspend) -> Result<VolumeInfo, Error> {
        self.post(&format!("/volumes/{volume}/suspend"), step)
    }
}
