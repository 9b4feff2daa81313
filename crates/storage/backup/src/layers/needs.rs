//! The manifests, chunks and delta files that an index keeps, and the pages of its tables. The collector spares them, and a drill reads them.

use super::objects::Objects;
use crate::format::id::{Id, Kind};
use crate::format::manifest::{ChunkRef, FileRef, Manifest};
use crate::format::root::Root;

/// One of them.
#[derive(Clone, Debug)]
pub(crate) enum Need {
    Manifest(Id),
    Chunk(Id, ChunkRef),
    File(FileRef),
}

impl Need {
    pub fn object(&self) -> (Kind, Id) {
        match self {
            Need::Manifest(id) => (Kind::Manifests, *id),
            Need::Chunk(id, _) => (Kind::Chunks, *id),
            Need::File(file) => (Kind::Deltas, file.address.0),
        }
    }
}

fn chunk(chunk: &ChunkRef) -> Option<Need> {
    Some(Need::Chunk(chunk.id?, chunk.clone()))
}

/// Hands each to `take`, some more than once. Of an era that has expired, a snapshot keeps only what its point needs.
pub(crate) fn visit(
    objects: Objects<'_>,
    root: &Root,
    take: &mut dyn FnMut(Need),
) -> anyhow::Result<()> {
    root.log.pages.iter().for_each(|page| take(Need::Manifest(page.id)));
    for series in &root.series {
        let pages = series.saves.iter().flat_map(|saves| &saves.pages);
        pages.for_each(|page| take(Need::Manifest(page.id)));
        for group in &series.groups {
            let fresh = group.fresh.iter().flat_map(|run| &run.files);
            fresh.cloned().map(Need::File).for_each(&mut *take);
            for era in &group.eras {
                take(Need::Manifest(era.manifest));
                let manifest: Manifest = objects.manifest(Some(era))?;
                let files = || manifest.runs.iter().flat_map(|run| &run.files);
                if series.retains(era) {
                    manifest.chunks.iter().filter_map(chunk).for_each(&mut *take);
                    files().cloned().map(Need::File).for_each(&mut *take);
                    continue;
                }
                for point in root.snapshot_points(series).filter(|point| era.has(point.end)) {
                    let visible = manifest.visible(point.end);
                    let chunks = visible.iter().map(|(_, at)| &manifest.chunks[*at]);
                    chunks.filter_map(chunk).for_each(&mut *take);
                    let used =
                        files().filter(|file| manifest.lacks(&visible, &file.bounds, point.end));
                    used.cloned().map(Need::File).for_each(&mut *take);
                }
            }
        }
    }
    Ok(())
}
