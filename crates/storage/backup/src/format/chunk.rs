//! A chunk of an image: the pages of one key range of one group, as of one read point. An image's table of contents
//! lists these ranges, so that a page can be found without reading other chunks.

use bytes::{BufMut as _, Bytes};
use types::{GroupId, Lsn, PageKey};

use super::fields::{Fields, FormatError, check, put_bytes};

/// See the module's description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The group.
    pub group: GroupId,
    /// First key of the range.
    pub from: PageKey,
    /// First key past the range; [`PageKey::MAX`] in a group's last chunk.
    pub to: PageKey,
    /// The pages contain every record that ends at or below this, and no other.
    pub read_point: Lsn,
    /// The pages that exist, in key order.
    pub pages: Vec<(PageKey, Bytes)>,
}

/// A chunk without its pages; the fields are those of [`Chunk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The group.
    pub group: GroupId,
    /// First key of the range.
    pub from: PageKey,
    /// First key past the range.
    pub to: PageKey,
    /// Its read point.
    pub read_point: Lsn,
}

/// An image's chunks in order. They cover every key of the groups from zero on, once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents(pub Vec<Extent>);

impl Contents {
    /// Its content.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for extent in &self.0 {
            out.put_slice(&extent.to.0);
            out.put_u64_le(extent.read_point.0);
        }
        out
    }

    /// Reads an object's content.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(content: Bytes) -> Result<Contents, FormatError> {
        let (mut fields, mut extents) = (Fields(content), Vec::new());
        let (mut group, mut from) = (GroupId(0), PageKey::MIN);
        while !fields.0.is_empty() {
            let (to, read_point) = (fields.key()?, Lsn(fields.u64()?));
            check(from < to, "a key range is empty")?;
            extents.push(Extent { group, from, to, read_point });
            (group, from) = match to {
                PageKey::MAX => (GroupId(group.0 + 1), PageKey::MIN),
                to => (group, to),
            };
        }
        check(from == PageKey::MIN, "it ends within a group")?;
        Ok(Contents(extents))
    }
}

impl Chunk {
    /// What it covers.
    #[must_use]
    pub fn extent(&self) -> Extent {
        Extent { group: self.group, from: self.from, to: self.to, read_point: self.read_point }
    }

    /// Its content.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u32_le(self.group.0);
        out.put_slice(&self.from.0);
        out.put_slice(&self.to.0);
        out.put_u64_le(self.read_point.0);
        for (key, content) in &self.pages {
            out.put_slice(&key.0);
            put_bytes(&mut out, content);
        }
        out
    }

    /// Reads an object's content.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(content: Bytes) -> Result<Chunk, FormatError> {
        let mut fields = Fields(content);
        let (group, from, to) = (GroupId(fields.u32()?), fields.key()?, fields.key()?);
        let read_point = Lsn(fields.u64()?);
        check(from < to, "its key range is empty")?;
        let mut pages: Vec<(PageKey, Bytes)> = Vec::new();
        while !fields.0.is_empty() {
            let key = fields.key()?;
            let ascends = pages.last().is_none_or(|(last, _)| *last < key);
            check(ascends && (from..to).contains(&key), "a page is out of order")?;
            pages.push((key, fields.bytes()?));
        }
        Ok(Chunk { group, from, to, read_point, pages })
    }
}
