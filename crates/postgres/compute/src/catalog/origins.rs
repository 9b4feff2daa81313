//! How far subscriptions have applied what their publishers sent. PostgreSQL writes that to a file at checkpoints only and
//! advances it with the commits; the volume's file (`catalog::file::ORIGINS`, in PostgreSQL's format) changes with
//! each of them. Without it a subscription would apply transactions twice after an opening.
//!
//! Pure.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use types::Lsn;

/// PostgreSQL's name for the file.
pub const PATH: &str = "pg_logical/replorigin_checkpoint";

/// First bytes of the file (`REPLICATION_STATE_MAGIC`, `replication/logical/origin.c`).
const MAGIC: u32 = 0x1257_DADE;
/// An origin's number u16, padding, remote position u64 (`ReplicationStateOnDisk`).
const ENTRY_BYTES: usize = 16;
/// Transactions that are nobody's, and those that are not to be sent on.
const NO_ORIGINS: [u16; 2] = [0, u16::MAX];

/// The file after a change of one origin: where it is on the remote side, or `None` when it is dropped. Back it goes only
/// if told so.
#[must_use]
pub fn changed(file: &[u8], origin: u16, remote: Option<Lsn>, backwards: bool) -> Bytes {
    let mut all = entries(file);
    match remote {
        None => drop(all.remove(&origin)),
        Some(_) if NO_ORIGINS.contains(&origin) => {}
        Some(Lsn(remote)) => {
            let known = all.entry(origin).or_insert(remote);
            *known = if backwards { remote } else { remote.max(*known) };
        }
    }
    let mut file = BytesMut::with_capacity(8 + all.len() * ENTRY_BYTES);
    file.put_u32_le(MAGIC);
    for (origin, remote) in all {
        file.put_u16_le(origin);
        file.put_bytes(0, 6);
        file.put_u64_le(remote);
    }
    file.put_u32_le(crc32c::crc32c(&file));
    file.freeze()
}

/// How many origins there are: a server needs as many replication slots to start.
#[must_use]
pub fn count(file: &[u8]) -> u64 {
    entries(file).len() as u64
}

fn entries(file: &[u8]) -> BTreeMap<u16, u64> {
    let entries = file.get(4..file.len().saturating_sub(4)).unwrap_or_default();
    let entry = |entry: &[u8; ENTRY_BYTES]| {
        let origin = u16::from_le_bytes(*entry.first_chunk()?);
        Some((origin, u64::from_le_bytes(*entry.last_chunk()?)))
    };
    entries.as_chunks::<ENTRY_BYTES>().0.iter().filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_goes_forward_or_where_it_is_told_and_leaves_when_dropped() {
        let file = changed(&[], 3, Some(Lsn(100)), false);
        let file = changed(&file, 1, Some(Lsn(7)), false);
        let file = changed(&file, 3, Some(Lsn(50)), false);
        assert_eq!(entries(&file), BTreeMap::from([(1, 7), (3, 100)]));
        assert_eq!(file.len(), 4 + 2 * 16 + 4);
        let file = changed(&file, 3, Some(Lsn(50)), true);
        let file = changed(&file, 0, Some(Lsn(9)), false);
        assert_eq!(entries(&file), BTreeMap::from([(1, 7), (3, 50)]));
        assert_eq!(entries(&changed(&file, 3, None, false)), BTreeMap::from([(1, 7)]));
    }
}
