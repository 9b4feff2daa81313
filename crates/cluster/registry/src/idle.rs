//! Volumes without a writer, whose storage nodes move the low-water mark themselves (`control` C38).

use serde::{Deserialize, Serialize};
use types::{Lsn, VolumeId};

use crate::{Client, Error, text};

/// The name under which the control plane repairs a volume that never had a writer.
#[doc(hidden)]
pub const CARETAKER: &str = "caretaker";

/// A volume that has had no writer for a while.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IdleVolume {
    /// The volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// The lowest position as of which one of its replicas may still read.
    #[serde(with = "text::optional")]
    pub hold: Option<Lsn>,
}

impl IdleVolume {
    /// This volume, with what its replicas hold back.
    #[must_use]
    pub fn new(volume: VolumeId, hold: Option<Lsn>) -> IdleVolume {
        IdleVolume { volume, hold }
    }
}

impl Client {
    /// The volumes without a writer.
    ///
    /// # Errors
    /// When there is no answer; `NotFound` from a control plane of 0.2.0.
    pub fn idle_volumes(&self) -> Result<Vec<IdleVolume>, Error> {
        self.get("/idle-volumes")
    }
}
