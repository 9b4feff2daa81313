//! Encrypted log entries. States and notes hold no user data and stay readable without a key; every
//! other entry of an encrypted store is written as [`Kind::Sealed`]: its payload and its own kind,
//! sealed with the volume's key and bound to the segment.

use std::borrow::Cow;

use env::DiskError;
use types::SegmentId;

use super::unit::{Entry, Kind};
use crate::codec::put_segment;
use crate::keys::Keys;

/// Bytes that sealing adds to a payload.
const OVERHEAD: usize = 1 + encryption::OVERHEAD;

fn is_secret(entry: &Entry) -> bool {
    !matches!(entry.kind, Kind::State | Kind::Inventory)
}

fn context(segment: SegmentId) -> Vec<u8> {
    let mut context = b"log".to_vec();
    put_segment(&mut context, segment);
    context
}

/// Bytes that [`seal`] adds to these entries.
pub(super) fn overhead(keys: &Keys, entries: &[Entry]) -> u64 {
    let secret = entries.iter().filter(|entry| keys.encrypts() && is_secret(entry));
    (secret.count() * OVERHEAD) as u64
}

/// The entries as they are written.
pub(super) fn seal<'a>(keys: &Keys, entries: &'a [Entry]) -> Result<Cow<'a, [Entry]>, DiskError> {
    if !keys.encrypts() {
        return Ok(Cow::Borrowed(entries));
    }
    let seal = |entry: &Entry| {
        if !is_secret(entry) {
            return Ok(entry.clone());
        }
        let mut payload = Vec::with_capacity(entry.payload.len() + OVERHEAD);
        payload.extend_from_slice(&entry.payload);
        payload.push(entry.kind as u8);
        keys.for_writing(entry.segment.volume)?.seal(&context(entry.segment), &mut payload);
        Ok(Entry { segment: entry.segment, kind: Kind::Sealed, payload: payload.into() })
    };
    entries.iter().map(seal).collect()
}

/// The entry as it was appended; `None` if the volume's key is missing or does not open it.
pub(crate) fn open(keys: &Keys, entry: Entry) -> Option<Entry> {
    if entry.kind != Kind::Sealed {
        return Some(entry);
    }
    let mut payload = Vec::from(entry.payload);
    keys.get(entry.segment.volume)?.open(&context(entry.segment), &mut payload).ok()?;
    let kind = Kind::from_number(payload.pop()?.into()).ok()?;
    Some(Entry { segment: entry.segment, kind, payload: payload.into() })
}
