//! The manifest of a save. It is a backup format, so every version stays readable. Layout: `FORMAT.md`.

use encryption::{Key, Zeroizing};
use types::Lsn;

use crate::codec::{self, Malformed, Reader, get_segment, put_segment, put_varint};
use crate::error::StoreError;
use crate::pages::block::{FOOTER, Layout};
use crate::pages::{FileMeta, layers};

const MAGIC: [u8; 7] = *b"6fSAV\0\0";
const VERSION: u8 = 1;
/// No size or count of a file is larger, so that sums of them cannot overflow.
const SIZE_MAX: u64 = 1 << 42;
const ENTRIES_MAX: u64 = 1 << 20;

/// What a save holds.
#[derive(Default)]
pub(super) struct SavedManifest {
    pub(super) flushed: Lsn,
    pub(super) horizon: Lsn,
    /// Each file once, with its key. Its number is its position here.
    pub(super) files: Vec<(FileMeta, Option<Key>)>,
    /// In the order of `pages::layers`.
    pub(super) entries: Vec<FileMeta>,
}

/// Whether these bytes are the manifest of a save.
#[must_use]
pub fn check_manifest(bytes: &[u8]) -> bool {
    SavedManifest::decode(bytes).is_ok()
}

impl SavedManifest {
    pub(super) fn encode(&self) -> Zeroizing<Vec<u8>> {
        // Room for all of it, so that growing leaves no copy of the keys behind.
        let room = 64 + 192 * self.files.len() + 64 * self.entries.len();
        let mut out = Zeroizing::new(Vec::with_capacity(room));
        out.extend_from_slice(&MAGIC);
        out.push(VERSION);
        for value in [self.flushed.0, self.horizon.0, self.files.len() as u64] {
            put_varint(&mut out, value);
        }
        for (file, key) in &self.files {
            let FileMeta { birth, stored, bytes, low, high, images, deltas, deletes, .. } = *file;
            put_segment(&mut out, file.origin);
            out.push(file.layout as u8);
            for value in [birth, low.0, high.0, stored, bytes, images, deltas, deletes] {
                put_varint(&mut out, value);
            }
            codec::put_bytes(&mut out, key.as_ref().map_or(&[][..], |key| key.expose()));
        }
        put_varint(&mut out, self.entries.len() as u64);
        for entry in &self.entries {
            put_varint(&mut out, entry.number);
            entry.put_keys(&mut out);
        }
        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<SavedManifest, StoreError> {
        SavedManifest::parse(bytes).map_err(|Malformed(why)| {
            StoreError::Invalid(format!("cannot read the manifest of saved page files: {why}"))
        })
    }

    fn parse(bytes: &[u8]) -> Result<SavedManifest, Malformed> {
        let (content, crc) = bytes.split_last_chunk::<4>().ok_or(Malformed("truncated"))?;
        if *crc != crc32c::crc32c(content).to_le_bytes() {
            return Err(Malformed("checksum mismatch"));
        }
        let mut reader = Reader::new(content);
        if (reader.fixed()?, reader.byte()?) != (MAGIC, VERSION) {
            return Err(Malformed("unknown format; a later release may have written it"));
        }
        let (flushed, horizon) = (Lsn(reader.varint()?), Lsn(reader.varint()?));
        let mut saved = SavedManifest { flushed, horizon, ..SavedManifest::default() };
        for number in 0..at_most(&mut reader, ENTRIES_MAX)? {
            saved.files.push(get_file(&mut reader, number)?);
        }
        let mut is_named = vec![false; saved.files.len()];
        for _ in 0..at_most(&mut reader, ENTRIES_MAX)? {
            let at = at_most(&mut reader, ENTRIES_MAX)? as usize;
            let mut entry = saved.files.get(at).ok_or(Malformed("no such file"))?.0;
            entry.get_keys(&mut reader)?;
            is_named[at] = true;
            saved.entries.push(entry);
        }
        let is_consistent = horizon <= flushed
            && is_named.iter().all(|is_named| *is_named)
            && !saved.entries.iter().any(FileMeta::is_stub)
            && layers::check(&saved.entries, flushed).is_ok();
        if !is_consistent || !reader.is_done() {
            return Err(Malformed("its entries do not fit together"));
        }
        Ok(saved)
    }
}

fn at_most(reader: &mut Reader<'_>, limit: u64) -> Result<u64, Malformed> {
    Some(reader.varint()?).filter(|value| *value <= limit).ok_or(Malformed("number out of range"))
}

fn get_file(reader: &mut Reader<'_>, number: u64) -> Result<(FileMeta, Option<Key>), Malformed> {
    let file = FileMeta {
        number,
        origin: get_segment(reader)?,
        layout: Layout::from_byte(reader.byte()?)?,
        birth: reader.varint()?,
        low: Lsn(reader.varint()?),
        high: Lsn(reader.varint()?),
        stored: at_most(reader, SIZE_MAX)?,
        bytes: at_most(reader, SIZE_MAX)?,
        images: at_most(reader, SIZE_MAX)?,
        deltas: at_most(reader, SIZE_MAX)?,
        deletes: at_most(reader, SIZE_MAX)?,
        ..FileMeta::default()
    };
    if file.stored < FOOTER as u64 {
        return Err(Malformed("too short for a page file"));
    }
    let key = match reader.bytes()? {
        [] => None,
        key => Some(Key::from_slice(key).ok_or(Malformed("invalid file key"))?),
    };
    Ok((file, key))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use types::PageKey;

    use super::*;
    use crate::pages::meta::Slice;

    /// A delta layer over three ranges, of which the outer two are in one file.
    fn sample() -> SavedManifest {
        let file = |number, low, high| FileMeta {
            number,
            birth: number + 7,
            stored: 900,
            bytes: 2000,
            low: Lsn(low),
            high: Lsn(high),
            ..FileMeta::default()
        };
        let files = [file(0, 20, 30), file(1, 0, 20), file(2, 0, 30)];
        let (second, third) = (PageKey([2; 20]), PageKey([3; 20]));
        let slice = |until| Some(Slice { until, bytes: 500 });
        let entries = vec![
            files[0],
            FileMeta { from: Some(PageKey::MIN), slice: slice(Some(second)), ..files[1] },
            FileMeta { from: Some(second), ..files[2] },
            FileMeta { from: Some(third), slice: slice(None), ..files[1] },
        ];
        let files = files.map(|file| (file, Some(Key::new(&[9; 32])))).into();
        SavedManifest { flushed: Lsn(30), horizon: Lsn(25), files, entries }
    }

    #[test]
    fn version_1_keeps_its_bytes_and_round_trips() {
        let bytes = sample().encode();
        let read = SavedManifest::decode(&bytes).expect("reads");
        assert_eq!((&read.entries, &*read.encode()), (&sample().entries, &*bytes));
        assert_eq!((bytes.len(), crc32c::crc32c(&bytes[..bytes.len() - 4])), (300, 1_094_967_027));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(6), ..ProptestConfig::default() })]

        #[test]
        fn changed_bytes_are_refused_and_never_panic_under_a_right_checksum(
            (at, flip) in (any::<prop::sample::Index>(), 1..=255u8),
        ) {
            let mut bytes = sample().encode().to_vec();
            let at = at.index(bytes.len());
            prop_assert!(!check_manifest(&bytes[..at]));
            bytes[at] ^= flip;
            prop_assert!(!check_manifest(&bytes));
            for length in [bytes.len() - 4, at] {
                let crc = crc32c::crc32c(&bytes[..length]).to_le_bytes();
                let _ = check_manifest(&[&bytes[..length], &crc].concat());
            }
        }
    }
}
