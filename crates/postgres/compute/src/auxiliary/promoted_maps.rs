//! Gives a replica that is being promoted the free space maps that the volume has gained since it attached. Replay
//! creates none for an index.
//!
//! - D234: before a promotion, each map's file gets the length that it has in the volume, with the new blocks absent.

use std::io;
use std::path::Path;

use anyhow::anyhow;
use pgwal::keys::{Fork, Rel};
use seam::{BLOCK_BYTES, BLOCKS_PER_SEGMENT, Board, Instance, Map, SegmentName};

use crate::cache::Claimants;
use crate::cache::local::Local;
use crate::ingest::state::Shared;
use crate::server::files::open_for_writing;

/// Called when replay has reached the end of the volume, before the server is promoted.
pub(super) fn lengthen_all(instance: &Instance, shared: &Shared) -> anyhow::Result<()> {
    let is_map = |(_, fork, _): &(Rel, Fork, u32)| *fork == Fork::Fsm;
    let maps: Vec<_> = shared.router().catalog.forks().filter(is_map).collect();
    let claimants = Claimants::new(Board::open(instance)?, *instance);
    for (rel, _, blocks) in maps {
        lengthen(instance, &claimants, &map_of(rel), blocks.min(BLOCKS_PER_SEGMENT))
            .map_err(|error| anyhow!("relation {rel}: {error}"))?;
    }
    Ok(())
}

/// The first file of a relation's free space map, which covers 4 TB.
pub(crate) fn map_of(Rel { tablespace, database, relation }: Rel) -> SegmentName {
    SegmentName { tablespace, database, relation, fork: Fork::Fsm as u32, segment: 0 }
}

/// Nothing else changes the file meanwhile: replay is idle, and sessions cannot write yet.
fn lengthen(
    instance: &Instance,
    claimants: &Claimants,
    name: &SegmentName,
    blocks: u32,
) -> io::Result<()> {
    let path = instance.data(name);
    let path = Path::new(path.as_str());
    match path.metadata() {
        Ok(file) if file.len() >= u64::from(blocks) * BLOCK_BYTES => return Ok(()),
        Ok(_) => {
            let Some(local) = Local::open(instance, name)? else { return Ok(()) };
            let added = local.blocks()?..blocks;
            local.map.make_room_for(added.clone()).map_err(io::Error::from_raw_os_error)?;
            let marked = claimants.with(|claimant| {
                for block in added.clone() {
                    claimant.publish(name, block, 1);
                    if local.map.claim_evict(block, claimant) {
                        local.map.make_absent(block);
                        local.map.release_unchanged(block);
                    }
                    claimant.retire();
                }
            });
            marked.ok_or_else(|| io::Error::from_raw_os_error(libc::ENFILE))?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Map::create_absent(instance, name, blocks).map_err(io::Error::from_raw_os_error)?;
        }
        Err(error) => return Err(error),
    }
    open_for_writing(path)?.set_len(u64::from(blocks) * BLOCK_BYTES)
}
