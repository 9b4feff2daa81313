//! Who is who: clusters, volumes, groups, segments, nodes and availability zones.

use std::fmt;
use std::str::FromStr;

macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<$name, NameError> {
                let bad = || NameError::new(text, "32 hexadecimal digits");
                if text.len() != 32 {
                    return Err(bad());
                }
                u128::from_str_radix(text, 16).map($name).map_err(|_| bad())
            }
        }
    };
}

random_id! {
    /// One installation: its nodes and control plane talk to no other's.
    ClusterId
}
random_id! {
    /// One database cluster's page space and log.
    VolumeId
}
random_id! {
    /// One life of a node's disk: a wiped disk comes back with another.
    Incarnation
}

/// A text that does not follow a name's rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a valid name; expected {rule}")]
pub struct NameError {
    text: String,
    rule: &'static str,
}

impl NameError {
    /// Keeps only the start of a long text: it may be a whole request body.
    fn new(text: &str, rule: &'static str) -> NameError {
        let text = match text.char_indices().nth(80) {
            Some((cut, _)) => format!("{}...", &text[..cut]),
            None => text.to_owned(),
        };
        NameError { text, rule }
    }
}

/// A protection group's number within its volume. Group 0 also holds the catalog.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct GroupId(pub u32);

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One of the six places of a group's member set, `0..6`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct MemberIndex(u8);

impl MemberIndex {
    /// The place with this number; `None` at six and above.
    #[must_use]
    pub fn new(index: usize) -> Option<MemberIndex> {
        u8::try_from(index).ok().filter(|i| usize::from(*i) < crate::COPIES).map(MemberIndex)
    }

    /// The number, `0..6`.
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }

    /// All six places.
    pub fn all() -> impl Iterator<Item = MemberIndex> {
        (0..crate::COPIES).filter_map(MemberIndex::new)
    }
}

/// A segment: one group's copy, wherever it is held. Its holder is named by the member set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct SegmentId {
    /// The volume.
    pub volume: VolumeId,
    /// The group within it.
    pub group: GroupId,
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.volume, self.group)
    }
}

/// An availability zone's name, such as `a` or `us-east-1a`: 1 to 63 letters, digits, hyphens, underscores
/// and dots. Letters are kept in lower case, so that two spellings of one zone never count as two zones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Az([u8; 63]);

impl Az {
    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        unpadded(&self.0)
    }
}

impl fmt::Display for Az {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Az {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Az {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Az, NameError> {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let rule = "1 to 63 letters, digits, hyphens, underscores or dots, such as us-east-1a";
        let name = padded(text, allowed).ok_or_else(|| NameError::new(text, rule))?;
        Ok(Az(name.map(|byte| byte.to_ascii_lowercase())))
    }
}

/// A node's name, unique in its cluster: 1 to 15 lower-case letters, digits and hyphens.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId([u8; 15]);

impl NodeId {
    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        unpadded(&self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for NodeId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<NodeId, NameError> {
        let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        let rule = "1 to 15 lower-case letters, digits or hyphens";
        padded(text, allowed).map(NodeId).ok_or_else(|| NameError::new(text, rule))
    }
}

/// The name followed by zero bytes; `None` if it is empty, too long or has a byte that is not allowed.
fn padded<const N: usize>(text: &str, allowed: impl Fn(u8) -> bool) -> Option<[u8; N]> {
    let mut name = [0; N];
    name.get_mut(..text.len())?.copy_from_slice(text.as_bytes());
    (!text.is_empty() && text.bytes().all(allowed)).then_some(name)
}

fn unpadded(name: &[u8]) -> &str {
    let length = name.iter().position(|byte| *byte == 0).unwrap_or(name.len());
    name.get(..length).and_then(|name| std::str::from_utf8(name).ok()).unwrap_or("")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_their_rules() {
        let a1: NodeId = "a1".parse().expect("valid");
        assert_eq!(a1.to_string(), "a1");
        for bad in ["", "A1", "a_1", "abcdefghijklmnop", "é"] {
            assert!(bad.parse::<NodeId>().is_err(), "{bad} must be refused");
        }
        let volume = VolumeId(7);
        assert_eq!(volume.to_string().parse(), Ok(volume));
    }

    #[test]
    fn zones_have_the_names_that_clouds_and_data_centres_give_them() {
        for name in ["b", "1", "us-east-1a", "northamerica-northeast1-a", "dc1.rack_2"] {
            assert_eq!(name.parse::<Az>().expect(name).to_string(), name);
        }
        assert_eq!("US-East-1A".parse::<Az>(), "us-east-1a".parse());
        assert_ne!("us-east-1a".parse::<Az>(), "us-east-1b".parse());
        for bad in ["", "a b", "a,b", "é", &"a".repeat(64)] {
            assert!(bad.parse::<Az>().is_err(), "{bad} must be refused");
        }
    }

    #[test]
    fn an_error_quotes_only_the_start_of_a_long_name() {
        let error = "é".repeat(1 << 20).parse::<NodeId>().expect_err("too long");
        assert!(error.to_string().len() < 300);
    }

    #[test]
    fn there_are_six_members() {
        assert_eq!(MemberIndex::all().count(), 6);
        assert!(MemberIndex::new(6).is_none());
    }
}
