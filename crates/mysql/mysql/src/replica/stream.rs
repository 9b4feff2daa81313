//! The names and positions under which a server knows what its feed sends. Pure.
//!
//! A position in a file has 32 bits, so the stream is cut into files. A file's number says where in the stream it begins.

use super::binlog::FIRST_EVENT_AT;

const UNIT_BYTES: u64 = 1 << 20;
/// A file ends after the group that reaches this size.
const FILE_BYTES: u64 = 16 << 20;
const PREFIX: &str = "volume.";

/// The end of what was sent.
#[derive(Clone, Copy)]
pub struct Stream {
    file_start: u64,
    pub end: u64,
}

impl Default for Stream {
    fn default() -> Stream {
        Stream { file_start: 0, end: FIRST_EVENT_AT.into() }
    }
}

impl Stream {
    pub fn file(self) -> String {
        format!("{PREFIX}{:06}", self.file_start / UNIT_BYTES + 1)
    }

    /// Adds an event; returns its end in the file.
    pub fn advance(&mut self, bytes: usize) -> u32 {
        self.end += bytes as u64;
        (self.end - self.file_start) as u32
    }

    /// Begins another file if this one is full, and says so.
    pub fn rotate(&mut self) -> bool {
        let is_full = self.end - self.file_start >= FILE_BYTES;
        if is_full {
            self.file_start = self.end.next_multiple_of(UNIT_BYTES);
            self.end = self.file_start + u64::from(FIRST_EVENT_AT);
        }
        is_full
    }
}

/// Where in the stream a server is that reports this file and position.
pub fn position(file: &str, at: &str) -> Option<u64> {
    let number: u64 = file.strip_prefix(PREFIX)?.parse().ok()?;
    Some(number.checked_sub(1)? * UNIT_BYTES + at.parse::<u64>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_go_on_beyond_32_bits() {
        let mut stream = Stream::default();
        while stream.end < 9 << 30 {
            stream.rotate();
            let at = stream.advance(7_000_001);
            assert_eq!(position(&stream.file(), &at.to_string()), Some(stream.end));
        }
    }
}
