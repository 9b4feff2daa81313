//! The name of a page in a volume: opaque bytes whose order is meaningful to the engine.

use std::cmp::Ordering;
use std::fmt;

/// A page's name: 20 bytes, compared as bytes. What they mean is the engine's business (rule R7);
/// the PostgreSQL engine's layout is `pgwal::keys`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct PageKey(pub [u8; PageKey::SIZE]);

impl PageKey {
    /// Bytes of a key.
    pub const SIZE: usize = 20;
    /// The lowest key.
    pub const MIN: PageKey = PageKey([0; PageKey::SIZE]);
    /// The highest key.
    pub const MAX: PageKey = PageKey([0xff; PageKey::SIZE]);

    /// How many leading bytes two keys have in common.
    #[must_use]
    #[inline]
    pub fn common_prefix(&self, other: &PageKey) -> usize {
        let (ours, theirs) = (self.0.as_chunks::<4>().0, other.0.as_chunks::<4>().0);
        for (word, (ours, theirs)) in ours.iter().zip(theirs).enumerate() {
            let difference = u32::from_be_bytes(*ours) ^ u32::from_be_bytes(*theirs);
            if difference != 0 {
                return word * 4 + difference.leading_zeros() as usize / 8;
            }
        }
        PageKey::SIZE
    }
}

/// The order of the bytes. As two numbers it needs no call of `memcmp`.
impl Ord for PageKey {
    #[inline]
    fn cmp(&self, other: &PageKey) -> Ordering {
        let numbers = |key: &PageKey| {
            let [head @ .., a, b, c, d] = key.0;
            (u128::from_be_bytes(head), u32::from_be_bytes([a, b, c, d]))
        };
        numbers(self).cmp(&numbers(other))
    }
}

impl PartialOrd for PageKey {
    #[inline]
    fn partial_cmp(&self, other: &PageKey) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Debug for PageKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Display for PageKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_as_their_bytes() {
        let with = |at: usize, byte| {
            let mut key = PageKey([7; PageKey::SIZE]);
            key.0[at] = byte;
            key
        };
        let keys: Vec<_> =
            (0..PageKey::SIZE).flat_map(|at| [with(at, 0), with(at, 0xff)]).collect();
        for (one, other) in keys.iter().flat_map(|one| keys.iter().map(move |other| (one, other))) {
            assert_eq!(one.cmp(other), one.0.cmp(&other.0));
        }
    }
}
