//! Network frames between driver, nodes and control plane: batches, messages, handshake.
//!
//! Pure: bytes in, values out, and back. Whatever arrives is validated before anything is
//! allocated for it; a frame that fails says which rule it broke ([`WireError`]).
//!
//! Reading order: [`batch`] (the unit of the log, on the wire and on disk), [`message`], `extension`, `block`, [`frame`],
//! [`version`];
//! `FORMAT.md` for the bytes.

pub mod batch;
mod batch_codec;
#[doc(hidden)]
pub mod block;
mod codec;
mod error;
mod extension;
pub mod frame;
pub mod message;
mod message_codec;
mod packed;
mod parts;
pub mod version;

pub use batch::{Batch, BatchHeader, Change, Part, PartMeta};
#[doc(hidden)]
pub use batch_codec::AppliedPart;
pub use codec::{CHANGES_MAX, PARTS_MAX, TEXT_BYTES_MAX};
pub use error::WireError;
#[doc(hidden)]
pub use extension::{Extension, PackedPage};
pub use frame::{Decoder, Frame};
pub use message::*;
pub use packed::{BatchBuilder, PackedBatch};
pub use parts::{ChangeView, PackedParts, PartCursor, PartView};
