//! Paths built on the stack, without allocation.

use std::ffi::CStr;

/// A path under construction on the stack. Text that does not fit makes the whole invalid.
#[derive(Clone, Copy)]
pub struct PathText {
    bytes: [u8; PathText::CAPACITY],
    length: usize,
    overflow: bool,
}

impl Default for PathText {
    fn default() -> PathText {
        PathText::new()
    }
}

impl std::fmt::Debug for PathText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", String::from_utf8_lossy(self.as_bytes()))
    }
}

impl PathText {
    /// Bytes of the longest path, with its terminator.
    pub const CAPACITY: usize = 512;

    /// The empty text.
    #[must_use]
    pub const fn new() -> PathText {
        PathText { bytes: [0; PathText::CAPACITY], length: 0, overflow: false }
    }

    /// Appends text. A zero byte or too much of it spoils the path.
    pub fn push(&mut self, text: &[u8]) -> &mut PathText {
        let end = self.length.saturating_add(text.len());
        // One byte stays free for the terminator.
        match self.bytes.get_mut(self.length..end) {
            Some(place) if end < PathText::CAPACITY && !text.contains(&0) => {
                place.copy_from_slice(text);
                self.length = end;
            }
            _ => self.overflow = true,
        }
        self
    }

    /// Appends a decimal number.
    pub fn push_number(&mut self, number: u64) -> &mut PathText {
        let mut digits = [0u8; 20];
        let mut rest = number;
        let mut used = 0;
        for place in digits.iter_mut().rev() {
            *place = b'0' + u8::try_from(rest % 10).unwrap_or(0);
            rest /= 10;
            used += 1;
            if rest == 0 {
                break;
            }
        }
        let digits = digits.get(digits.len() - used..).unwrap_or(&[]);
        self.push(digits)
    }

    /// The text, without terminator.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.bytes.get(..self.length).unwrap_or(&[])
    }

    /// The text for system calls; `None` when something did not fit.
    #[must_use]
    pub fn as_c_str(&self) -> Option<&CStr> {
        if self.overflow {
            return None;
        }
        CStr::from_bytes_with_nul(self.bytes.get(..=self.length)?).ok()
    }

    /// The text as a string, for messages and standard library calls.
    #[must_use]
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(self.as_bytes()).unwrap_or("")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_too_long_is_no_path() {
        let mut path = PathText::new();
        path.push(&[b'a'; PathText::CAPACITY - 1]);
        assert!(path.as_c_str().is_some());
        path.push(b"b");
        assert!(path.as_c_str().is_none());
    }

    #[test]
    fn numbers_are_decimal() {
        let mut path = PathText::new();
        path.push_number(0).push(b"/").push_number(u64::MAX);
        assert_eq!(path.as_str(), "0/18446744073709551615");
    }
}
