//! Encrypted log entries. States and notes hold no user data and stay readable without a key; every
//! other entry of an encrypted store is written as [`Kind::Sealed`]: its payload and its own kind,
//! sealed with the volume's key and bound to the segment.

use std::borrow::Cow;

use bytes::Bytes;
use env::DiskError;
use types::SegmentId;

use super::unit::{self, ENTRY_HEADER, Entry, Kind, Location};
use crate::codec::{Malformed, Reader, put_segment};
use crate::error::StoreError;
use crate::keys::Keys;
use crate::store::Store;

/// Bytes that sealing adds to a payload.
const OVERHEAD: usize = 1 + encryption::OVERHEAD;

fn is_secret(entry: &Entry) -> bool {
    !matches!(entry.kind, Kind::State | Kind::Ledger)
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

impl Store {
    /// Reads one entry back from the log, decrypted. The unit's checksum is not looked at: the caller
    /// checks the payload, and that it is the one expected.
    pub(crate) fn read_entry(&self, location: Location) -> Result<Entry, StoreError> {
        let damaged = |Malformed(why)| StoreError::Damaged {
            what: format!("log generation {} at offset {}", location.life, location.offset),
            why: why.to_owned(),
        };
        let file = self.lives.get(location.life);
        let file = file.ok_or_else(|| damaged(Malformed("its file is missing")))?;
        let mut raw = vec![0; ENTRY_HEADER + location.length as usize];
        file.file.read_at(location.offset - ENTRY_HEADER as u64, &mut raw)?;
        let (segment, kind, _) = unit::entry_header(&mut Reader::new(&raw)).map_err(damaged)?;
        let entry = Entry { segment, kind, payload: Bytes::from(raw).slice(ENTRY_HEADER..) };
        open(&self.keys, entry).ok_or_else(|| damaged(Malformed("entry fails authentication")))
    }
}
