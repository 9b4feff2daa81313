//! The messages of version 5. [`Message`] takes no new variant, so each travels as the bytes of a [`Message::Chunk`].
//!
//! Older versions never send a chunk as a request, so a chunk is one of these exactly if it is a request or answers one
//! of these. They are sent only on a connection of [`EXTENSION_VERSION`](crate::version::EXTENSION_VERSION) or later.

use bytes::Bytes;
use types::{History, Lsn, SegmentId};

use crate::codec::{Reader, Wire as _};
use crate::error::WireError;
use crate::message::{Message, SegmentReport};

/// See the module's description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extension {
    /// As [`Message::Pull`], for a reader that is no member; answered by `Packed`.
    PullPacked {
        /// The segment.
        segment: SegmentId,
        /// The node sends log only if it follows this history.
        history: History,
        /// Exclusive lower bound.
        after: Lsn,
        /// About how much to send, in bytes before compression.
        bytes_max: u32,
    },
    /// As [`Message::Fill`], with the batches as the hot log has them.
    Packed {
        /// The sender's account.
        report: SegmentReport,
        /// Encoded batches of either format, in chain order.
        batches: Vec<Bytes>,
    },
    /// Upload this segment's page files to the backup, or say how far that is; answered by `Saving`.
    Save {
        /// The segment.
        segment: SegmentId,
        /// The job, as `backup` encodes it.
        job: Bytes,
    },
    /// The state of that job, as `backup` encodes it.
    Saving(Bytes),
}

impl Extension {
    /// Reads the bytes of a chunk.
    ///
    /// # Errors
    /// When they are not exactly one message.
    pub fn decode(bytes: Bytes) -> Result<Extension, WireError> {
        let mut from = Reader::new(bytes);
        let extension = Extension::get(&mut from)?;
        from.finish("message").map(|()| extension)
    }
}

impl From<Extension> for Message {
    fn from(extension: Extension) -> Message {
        let mut bytes = Vec::new();
        extension.put(&mut bytes);
        Message::Chunk(bytes.into())
    }
}
