//! A save: the page files of one member of a group, as they were at one moment, and the objects that hold their bytes.
//!
//! A file is split into *parts*, one object each. A part is a row of *units* with a checksum each, so that any range of
//! it can be read and checked alone.

use std::ops::Range;

use bytes::{BufMut as _, Bytes};
use registry::text;
use serde::{Deserialize, Serialize};
use types::{GroupId, Lsn, VolumeId};

use super::fields::{Fields, FormatError, check, put_count};
use super::id::{Id, Kind};

/// Bytes of a unit, without its checksum.
pub const UNIT_BYTES: u64 = 64 << 10;
const CHECKSUM_BYTES: u64 = 4;
/// Ends the name of a save's list of files, which lies beside their parts.
pub const LIST_SUFFIX: &str = ".save";
/// The objects of one file. One step of the backup has no more names.
const PARTS_MAX: u64 = 1 << 20;

/// The objects of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFolder {
    /// The volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// The group's number.
    pub group: u32,
}

impl GroupFolder {
    /// Its path.
    #[must_use]
    pub fn path(self) -> String {
        format!("{}/{:08x}", Kind::Pages.of(self.volume), self.group)
    }

    /// The key of a part.
    #[must_use]
    pub fn part(self, id: Id) -> String {
        format!("{}/{id}", self.path())
    }

    /// The key of a save's list of files.
    #[must_use]
    pub fn list(self, id: Id) -> String {
        self.part(id) + LIST_SUFFIX
    }
}

/// Where a file's bytes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileParts {
    /// Its first part. The others have the next numbers.
    pub first: Id,
    /// Its length.
    pub bytes: u64,
    /// The length of each part but the last.
    pub part_bytes: u32,
}

impl FileParts {
    /// Whether its parts can be named.
    #[must_use]
    pub fn is_valid(self) -> bool {
        self.part_bytes > 0
            && self.bytes.div_ceil(self.part_bytes.into()) <= PARTS_MAX
            && self.first.number.checked_add(PARTS_MAX).is_some()
    }

    /// The parts that have some of these bytes, each with all the bytes of the file that it has.
    pub fn within(self, range: Range<u64>) -> impl Iterator<Item = (Id, Range<u64>)> {
        let size = u64::from(self.part_bytes);
        (range.start / size..range.end.min(self.bytes).div_ceil(size)).map(move |at| {
            let id = Id { number: self.first.number + at, ..self.first };
            (id, at * size..self.bytes.min((at + 1) * size))
        })
    }

    /// All its parts.
    pub fn all(self) -> impl Iterator<Item = (Id, Range<u64>)> {
        self.within(0..self.bytes)
    }
}

/// A save's list of files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Save {
    /// The group.
    pub group: GroupId,
    /// The files have every part of the group that ends at or below this, and no other.
    pub flushed: Lsn,
    /// Each file's identity in the segment store, and its parts.
    pub files: Vec<(u128, FileParts)>,
    /// How the files are layered, and their keys, as the segment store encodes it.
    pub layers: Bytes,
}

impl Save {
    /// Its content.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u32_le(self.group.0);
        out.put_u64_le(self.flushed.0);
        put_count(&mut out, self.files.len());
        for (identity, FileParts { first, bytes, part_bytes }) in &self.files {
            out.put_u128_le(*identity);
            [first.generation, first.number, *bytes].into_iter().for_each(|n| out.put_u64_le(n));
            out.put_u32_le(*part_bytes);
        }
        out.put_slice(&self.layers);
        out
    }

    /// Reads an object's content.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(content: Bytes) -> Result<Save, FormatError> {
        let mut fields = Fields(content);
        let (group, flushed, mut files) = (GroupId(fields.u32()?), Lsn(fields.u64()?), Vec::new());
        for _ in 0..fields.u32()? {
            let identity = u128::from_le_bytes(fields.array()?);
            let first = Id { generation: fields.u64()?, number: fields.u64()? };
            let parts = FileParts { first, bytes: fields.u64()?, part_bytes: fields.u32()? };
            check(parts.is_valid(), "a file has too many parts")?;
            files.push((identity, parts));
        }
        Ok(Save { group, flushed, files, layers: fields.0 })
    }

    /// The parts of all its files, each with its length.
    pub fn parts(&self) -> impl Iterator<Item = (Id, u64)> {
        let parts = self.files.iter().flat_map(|(_, file)| file.all());
        parts.map(|(id, bytes)| (id, bytes.end - bytes.start))
    }
}

fn checksum(key: &str, number: u64, unit: &[u8]) -> [u8; 4] {
    let place = crc32c::crc32c_append(crc32c::crc32c(key.as_bytes()), &number.to_le_bytes());
    crc32c::crc32c_append(place, unit).to_le_bytes()
}

/// The length of the object that stores a part of so many bytes.
#[must_use]
pub fn stored_bytes(bytes: u64) -> u64 {
    bytes + bytes.div_ceil(UNIT_BYTES) * CHECKSUM_BYTES
}

/// Appends the next bytes of a part to its object, which must end with a whole unit.
pub fn put_units(key: &str, object: &mut Vec<u8>, bytes: &[u8]) {
    for unit in bytes.chunks(UNIT_BYTES as usize) {
        let number = object.len() as u64 / (UNIT_BYTES + CHECKSUM_BYTES);
        object.put_slice(unit);
        object.put_slice(&checksum(key, number, unit));
    }
}

/// The bytes of the object that are needed for `wanted`, of a part of this length.
#[must_use]
pub fn stored_range(wanted: &Range<u64>, length: u64) -> Range<u64> {
    let start = wanted.start - wanted.start % UNIT_BYTES;
    stored_bytes(start)..stored_bytes(wanted.end.next_multiple_of(UNIT_BYTES).min(length))
}

/// Checks what was read for [`stored_range`], and appends the wanted bytes to `out`.
///
/// # Errors
/// When it is too short or corrupt.
pub fn take_units(
    (key, length): (&str, u64),
    wanted: &Range<u64>,
    stored: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), FormatError> {
    let range = stored_range(wanted, length);
    check(stored.len() as u64 == range.end - range.start, "it ends too early")?;
    let units = stored.chunks((UNIT_BYTES + CHECKSUM_BYTES) as usize);
    for (number, unit) in (wanted.start / UNIT_BYTES..).zip(units) {
        let (unit, found) = unit.split_last_chunk().ok_or(FormatError::Checksum)?;
        if *found != checksum(key, number, unit) {
            return Err(FormatError::Checksum);
        }
        let within = |at: u64| unit.len().min(at.saturating_sub(number * UNIT_BYTES) as usize);
        out.put_slice(&unit[within(wanted.start)..within(wanted.end)]);
    }
    Ok(())
}
