//! Puts fetched pages into a segment file under claims (rule R2a), each run of adjacent blocks with one write.

use std::io;

use bytes::Bytes;
use seam::{Claimant, State};

use crate::cache::local::{BLOCK, Local};

static ZEROS: [u8; BLOCK] = [0; BLOCK];

/// Installs the pages that are still wanted and returns how many. `seen` has the blocks, ascending, with their
/// states from before the pages were requested.
pub(super) fn install(
    local: &Local,
    seen: &[(u32, State)],
    pages: &[Option<Bytes>],
    claimant: Claimant<'_>,
) -> io::Result<u64> {
    let (Some((first, _)), Some((last, _))) = (seen.first(), seen.last()) else { return Ok(0) };
    if let Some(page) = pages.iter().flatten().find(|page| page.len() != BLOCK) {
        let what = format!("a page of {} bytes", page.len());
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    local.map.make_room_for(*first..last + 1).map_err(io::Error::from_raw_os_error)?;
    // Waiting comes first, while no claim is held. A block that is claimed again by then is left to its owner.
    seen.iter().for_each(|(block, _)| local.map.wait_unclaimed(*block, claimant));
    claimant.publish(&local.name, *first, last - first + 1);
    let claimed: Vec<(u32, &[u8])> = (seen.iter().zip(pages))
        .filter(|((block, state), _)| local.map.claim_fill(*block, *state, claimant))
        .map(|((block, _), page)| (*block, page.as_deref().unwrap_or(&ZEROS)))
        .collect();
    let mut written = Ok(());
    for run in claimed.chunk_by(|(block, _), (next, _)| block + 1 == *next) {
        written = written.and_then(|()| local.write_run(run));
        for (block, _) in run {
            match written {
                Ok(()) => local.map.release_present(*block),
                Err(_) => local.map.release_unchanged(*block),
            }
        }
    }
    claimant.retire();
    written.map(|()| claimed.len() as u64)
}
