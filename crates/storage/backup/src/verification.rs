//! The result of a volume's last restore drill. It is kept in the bucket, so any host can run the drill and any can
//! report it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::bucket::{Bucket, read, write};
use crate::format::FormatError;
use crate::format::keys::VOLUMES;
use crate::time::Time;

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Verification {
    /// When the last drill ended.
    pub time: Time,
    /// Why it failed; `None` if it passed.
    pub error: Option<String>,
    /// When the last drill that passed ended.
    pub passed: Option<Time>,
}

fn key(volume: VolumeId) -> String {
    format!("{VOLUMES}/{volume}/verification")
}

impl Verification {
    /// Reads an object's content.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(content: Bytes) -> Result<Verification, FormatError> {
        serde_json::from_slice(&content)
            .map_err(|_| FormatError::Malformed("it is not the result of a verification"))
    }

    /// The last result; `None` if no drill has run.
    ///
    /// # Errors
    /// When the store fails or the object is corrupt.
    pub fn read(bucket: &dyn Bucket, volume: VolumeId) -> anyhow::Result<Option<Verification>> {
        read(bucket, &key(volume), Verification::decode)
    }

    /// Stores the result of a drill that ended at `time`.
    ///
    /// # Errors
    /// When the store fails.
    pub fn record(
        bucket: &dyn Bucket,
        volume: VolumeId,
        time: Time,
        error: Option<String>,
    ) -> anyhow::Result<()> {
        let passed = match error {
            None => Some(time),
            Some(_) => Verification::read(bucket, volume).ok().flatten().and_then(|of| of.passed),
        };
        let content = serde_json::to_vec(&Verification { time, error, passed })?;
        write(bucket, &key(volume), &content).map(drop)
    }
}
