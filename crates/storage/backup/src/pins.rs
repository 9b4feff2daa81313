//! Keeps an image in the bucket while lazily restored volumes read it (rule B14).
//!
//! A pin is a lease: every node that still downloads the image renews it. So nothing has to know when the last copy of
//! the last volume, in whichever cluster, is complete or deleted.

use std::ops::Range;

use anyhow::ensure;
use bytes::Bytes;
use registry::text;
use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::bucket::{Bucket, names, read, write};
use crate::catalog::newest_index;
use crate::format::FormatError;
use crate::format::index::{Image, Index};
use crate::format::keys::{Folder, Name};
pub use crate::layers::pin::PIN_LEASE;
use crate::layers::pin::{self, Clocks, Verdict};
use crate::time::Time;

/// The chunks of one image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    #[serde(with = "text")]
    pub(crate) volume: VolumeId,
    pub(crate) generation: u64,
    pub(crate) chunks: Range<u64>,
}

/// A pin's object.
#[derive(Serialize, Deserialize)]
struct Lease {
    /// Number of the image's table of contents, its last object.
    last: u64,
    #[serde(flatten)]
    term: pin::Lease,
}

fn decode(content: Bytes) -> Result<Lease, FormatError> {
    serde_json::from_slice(&content).map_err(|_| FormatError::Malformed("it is not a pin"))
}

impl Pin {
    /// Pins an image, and then checks that the newest index still has it.
    ///
    /// # Errors
    /// When the bucket cannot be written, or the image has expired.
    pub fn take(
        bucket: &dyn Bucket,
        volume: VolumeId,
        image: &Image,
        now: Time,
    ) -> anyhow::Result<Pin> {
        let pin = Pin { volume, generation: image.generation, chunks: image.chunks.clone() };
        pin.renew(bucket, now)?;
        let first = pin.chunk(pin.chunks.start);
        let is_kept = newest_index(bucket, volume)?.is_some_and(|index| index.needs(first));
        ensure!(is_kept, "the image to restore from has just passed its retention");
        Ok(pin)
    }

    pub(crate) fn chunk(&self, number: u64) -> Name {
        Name { folder: Folder::Chunks, generation: self.generation, number }
    }

    pub(crate) fn key(&self) -> String {
        Name { folder: Folder::Pins, ..self.chunk(self.chunks.start) }.key(self.volume)
    }

    /// Extends the lease.
    ///
    /// # Errors
    /// When the bucket fails.
    pub fn renew(&self, bucket: &dyn Bucket, now: Time) -> anyhow::Result<()> {
        let lease =
            serde_json::to_vec(&Lease { last: self.chunks.end, term: pin::Lease::new(now) })?;
        write(bucket, &self.key(), &lease).map(drop)
    }
}

/// A volume's pins: the first object of each image, and the number of its last.
pub(crate) struct Pins(Vec<(Name, u64)>);

impl Pins {
    /// Reads them, and deletes those that have run out. `index` has been published.
    pub(crate) fn read(bucket: &dyn Bucket, index: &Index, clocks: Clocks) -> anyhow::Result<Pins> {
        let mut pins = Vec::new();
        for name in names(bucket, index.volume, Folder::Pins)? {
            let (key, first) = (name.key(index.volume), Name { folder: Folder::Chunks, ..name });
            // A restore may be writing this one again.
            if index.needs(first) {
                continue;
            }
            match read(bucket, &key, decode) {
                Ok(None) => {}
                Ok(Some(Lease { last, term })) => match term.judge(clocks) {
                    Verdict::Lasts => pins.push((first, last)),
                    Verdict::Idle(term) => {
                        write(bucket, &key, &serde_json::to_vec(&Lease { last, term })?)?;
                        pins.push((first, last));
                    }
                    Verdict::RunOut => bucket.delete(&key)?,
                },
                Err(error) if error.is::<FormatError>() => {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "keeping the chunks of a corrupt pin"
                    );
                    pins.push((first, u64::MAX));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Pins(pins))
    }

    /// Whether this object must stay.
    pub(crate) fn covers(&self, name: Name) -> bool {
        self.0
            .iter()
            .any(|(first, last)| (*first..=Name { number: *last, ..*first }).contains(&name))
    }
}
