//! What the server's processes ask the daemon on behalf of the SQL functions (rules L50 and L52 of `shim`).
//!
//! A backend connects to [`Instance::sql_socket`](crate::Instance::sql_socket), sends one [`Question`] byte and
//! receives one text. A text is its length as a little-endian `u32`, then so many bytes of UTF-8.

#[doc(hidden)]
pub mod cleanup;

use crate::socket;

/// Longest text, in bytes.
pub const TEXT_BYTES_MAX: usize = 1 << 20;

/// Sent in place of a [`Question`]: asks whether the volume is active.
pub const SHOW_ACTIVATION: u8 = 4;
/// Sent in place of a [`Question`]: activates the volume. The answer is [`ACTIVE`], or an error's message.
pub const ACTIVATE: u8 = 5;
/// The answer to both if nothing is held.
pub const ACTIVE: &str = "active";

/// Sent in place of a [`Question`]: asks for the volume's numbers of groups and nodes, as a JSON array of one row.
#[doc(hidden)]
pub const SHOW_VOLUME: u8 = 6;
/// Sent in place of a [`Question`], and followed by a text that describes a fault. The answer is [`INJECTED`], or an
/// error's message.
#[doc(hidden)]
pub const INJECT: u8 = 7;
/// The fault has begun.
#[doc(hidden)]
pub const INJECTED: &str = "injected";

/// What a backend wants to know. An empty answer means that the daemon does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Question {
    /// This instance's name.
    Name = 1,
    /// The volume's instances, as a JSON array.
    Instances = 2,
    /// The regions of its global database, as a JSON array.
    Regions = 3,
}

impl Question {
    /// The question that this byte stands for.
    #[must_use]
    pub fn decode(byte: u8) -> Option<Question> {
        [Question::Name, Question::Instances, Question::Regions]
            .into_iter()
            .find(|of| *of as u8 == byte)
    }
}

/// Sends a text.
///
/// # Errors
/// The errno; EMSGSIZE when it is too long.
pub fn send_text(fd: i32, text: &[u8]) -> Result<(), i32> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(libc::EMSGSIZE);
    }
    socket::send(fd, &(text.len() as u32).to_le_bytes(), true)?;
    socket::send(fd, text, true)
}

/// Receives the length of a text, whose bytes follow.
///
/// # Errors
/// The errno; EMSGSIZE when it is too long.
pub fn receive_length(fd: i32) -> Result<usize, i32> {
    let mut length = [0; 4];
    socket::receive(fd, &mut length)?;
    Some(u32::from_le_bytes(length) as usize)
        .filter(|length| *length <= TEXT_BYTES_MAX)
        .ok_or(libc::EMSGSIZE)
}
