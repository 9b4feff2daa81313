//! A chunk of an image: the pages of one key range of one group, as of one read point.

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

impl Chunk {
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
