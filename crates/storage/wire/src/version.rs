//! Protocol versions: which ones this build speaks, which one a message needs, and how the two sides
//! of a connection agree on one (rules F7 and F8; the bytes are in `FORMAT.md`).

use crate::message::{Message, PROTOCOL_VERSION, PageAnswer, Refusal};

/// The oldest protocol version that this build can talk to.
pub const OLDEST_VERSION: u16 = 2;

/// Set in the zone byte of a `Hello` by a client that can announce its version.
///
/// Version 2 refuses every other change to a `Hello`, and uses this byte only to simulate latency.
pub const NEGOTIATES: u8 = 0x80;

/// The version that introduced version announcements.
pub(crate) const ANNOUNCING_VERSION: u16 = 3;

/// The version that introduced `AppendPacked` and compressed batches.
pub const PACKED_VERSION: u16 = 3;

/// The version that introduced the `Pace` frame.
pub const PACE_VERSION: u16 = 4;

/// The version that introduced [`crate::Extension`].
#[doc(hidden)]
pub const EXTENSION_VERSION: u16 = 5;

/// For each version older than the current one: its highest message kind and refusal tag.
const HIGHEST_NUMBERS: [(u16, u8, u8); 3] = [(2, 43, 13), (3, 54, 13), (4, 54, 13)];

/// The version of a connection whose peer announced `announced`, or nothing.
#[must_use]
pub fn negotiate(announced: Option<u16>) -> u16 {
    announced.unwrap_or(OLDEST_VERSION).min(PROTOCOL_VERSION)
}

impl Message {
    /// The oldest protocol version that can read this message.
    #[must_use]
    pub fn version(&self) -> u16 {
        let known = HIGHEST_NUMBERS.iter().find(|(_, kind, _)| self.kind() <= *kind);
        let of_kind = known.map_or(PROTOCOL_VERSION, |(version, ..)| *version);
        let of_page = |page: &PageAnswer| match page {
            PageAnswer::Failed(refusal) => refusal.version(),
            PageAnswer::Absent | PageAnswer::Page { .. } => OLDEST_VERSION,
        };
        match self {
            Message::Refused(refusal) => of_kind.max(refusal.version()),
            Message::Pages(pages) => pages.iter().map(of_page).fold(of_kind, u16::max),
            _ => of_kind,
        }
    }
}

impl Refusal {
    /// The oldest protocol version that can read this refusal.
    #[must_use]
    pub fn version(&self) -> u16 {
        let known = HIGHEST_NUMBERS.iter().find(|(.., tag)| self.variant_number() <= *tag);
        known.map_or(PROTOCOL_VERSION, |(version, ..)| *version)
    }
}
