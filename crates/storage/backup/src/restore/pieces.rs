//! The pages of a plan in format 2: the pieces at its position. It reads one manifest of each group.

use std::collections::BTreeSet;

use anyhow::Context as _;
use bytes::Bytes;
use types::{GroupId, Lsn, PageKey, Span};

use super::Report;
use super::deltas::Deltas;
use super::window::Parts;
use crate::bucket::in_parallel;
use crate::format::chunk::Extent;
use crate::format::id::{Id, Kind};
use crate::format::manifest::{FileRef, Manifest};
use crate::format::series::Group;
use crate::layers::objects::Objects;
use crate::layers::piece::{Piece, Tables, pieces};
use crate::layers::pin::Pinned;

/// Pieces that an eager restore builds at once.
pub(super) const PIECES_AHEAD: usize = 8;

/// See the module's description.
#[derive(Debug)]
pub(super) struct Pieces {
    /// Each group's pieces; none if it has no pages yet.
    groups: Vec<Vec<Piece>>,
    /// Their delta files, by lowest position.
    files: Vec<(GroupId, FileRef)>,
    /// About how many bytes their pages have, and how many their chunks have as stored.
    pub bytes: u64,
    pub stored: u64,
}

/// One group's share of a plan.
struct Share {
    pieces: Vec<Piece>,
    files: Vec<FileRef>,
    /// About how many bytes its pages have, and how many its chunks have as stored.
    bytes: u64,
    stored: u64,
}

impl Share {
    /// `None` if the manifest's chunks do not cover every key.
    fn new(manifest: Manifest, position: Lsn, upto: Lsn) -> Option<Share> {
        let (mut pieces, bytes) = pieces(&manifest, position, upto)?;
        let needed: BTreeSet<(Kind, Id)> = pieces.iter().flat_map(Piece::objects).collect();
        if needed.is_empty() {
            pieces.clear();
        }
        let chunks = manifest.chunks.iter();
        let chunks =
            chunks.filter(|chunk| chunk.id.is_some_and(|id| needed.contains(&(Kind::Chunks, id))));
        let stored = chunks.map(|chunk| chunk.stored).fold(0, u64::saturating_add);
        let files = manifest.runs.into_iter().flat_map(|run| run.files);
        let files = files.filter(|file| needed.contains(&(Kind::Deltas, file.address.0))).collect();
        Some(Share { pieces, files, bytes, stored })
    }
}

impl Pieces {
    /// The pieces of these groups at `position`. Their runs are complete up to `upto`.
    pub fn new(
        objects: Objects<'_>,
        groups: Vec<&Group>,
        (position, upto): (Lsn, Lsn),
    ) -> anyhow::Result<Pieces> {
        let of_group = |group: &Group| {
            let era = group.eras.iter().find(|era| era.has(position));
            let lacks = || format!("the index in {} does not cover LSN {position}", objects.bucket);
            anyhow::ensure!(era.is_some() || group.eras.is_empty(), lacks());
            let mut manifest = objects.manifest(era)?;
            manifest.runs.extend(group.fresh.iter().cloned());
            Share::new(manifest, position, upto).with_context(lacks)
        };
        let mut all = Pieces { groups: Vec::new(), files: Vec::new(), bytes: 0, stored: 0 };
        for (group, share) in (0..).map(GroupId).zip(objects.each(groups, of_group)?) {
            all.files.extend(share.files.into_iter().map(|file| (group, file)));
            all.groups.push(share.pieces);
            all.bytes = all.bytes.saturating_add(share.bytes);
            all.stored = all.stored.saturating_add(share.stored);
        }
        all.files.sort_by_key(|(_, file)| file.bounds.low);
        Ok(all)
    }

    /// A group's pieces. Without redo they are only chunks, and [`Pieces::deltas`] has the rest (rule B26).
    pub fn of(&self, group: GroupId, has_redo: bool) -> impl Iterator<Item = Piece> {
        self.groups.get(group.0 as usize).into_iter().flatten().map(move |piece| {
            if has_redo {
                piece.clone()
            } else {
                Piece { upto: piece.after, files: Vec::new(), ..*piece }
            }
        })
    }

    fn all(&self, has_redo: bool) -> impl Iterator<Item = (GroupId, Piece)> {
        let groups = (0..).take(self.groups.len()).map(GroupId);
        groups.flat_map(move |group| self.of(group, has_redo).map(move |piece| (group, piece)))
    }

    /// Their chunks and delta files.
    pub fn needed(&self) -> Pinned {
        let all: BTreeSet<(Kind, Id)> =
            self.groups.iter().flatten().flat_map(Piece::objects).collect();
        let of =
            |wanted| all.iter().filter(|(kind, _)| *kind == wanted).map(|(_, id)| *id).collect();
        Pinned { chunks: of(Kind::Chunks), deltas: of(Kind::Deltas), ..Pinned::default() }
    }

    /// Each piece's keys, and the position that its pages have reached.
    pub fn extents(&self, has_redo: bool) -> Vec<Extent> {
        let extent = |(group, piece): (GroupId, Piece)| Extent {
            group,
            from: piece.from,
            to: piece.to,
            read_point: piece.after.max(piece.upto),
        };
        self.all(has_redo).map(extent).collect()
    }

    /// Fails if one of their objects is missing.
    pub fn check_present(&self, objects: Objects<'_>) -> anyhow::Result<()> {
        let Pinned { chunks, deltas, .. } = self.needed();
        let check =
            |(kind, needed): (Kind, _)| objects.check_listed(&kind.of(objects.volume), &needed);
        objects.each(vec![(Kind::Chunks, chunks), (Kind::Deltas, deltas)], check).map(drop)
    }

    /// Hands `take` the pages of each piece, in order.
    pub fn pages(
        &self,
        (objects, redo): (Objects<'_>, Option<&dyn types::Engine>),
        report: Report<'_>,
        mut take: impl FnMut(GroupId, Vec<(PageKey, Bytes)>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (all, tables): (Vec<_>, _) = (self.all(redo.is_some()).collect(), Tables::default());
        for (done, batch) in (0..).step_by(PIECES_AHEAD).zip(all.chunks(PIECES_AHEAD)) {
            report("restoring pages", done, all.len() as u64)?;
            let build = |(group, piece): &(GroupId, Piece)| {
                Ok((*group, piece.pages(objects, &tables, redo)?))
            };
            let width = objects.bucket.concurrency();
            for (group, pages) in in_parallel(width, batch.iter().collect(), build)? {
                take(group, pages)?;
            }
        }
        Ok(())
    }

    /// Hands `take` the records that bring the chunks up to `upto`.
    pub fn deltas(
        &self,
        (objects, upto): (Objects<'_>, Lsn),
        (memory_bytes, report): (u64, Report<'_>),
        take: impl FnMut(Span, Parts) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let deltas = Deltas { objects, groups: &self.groups, files: &self.files, upto };
        deltas.records(memory_bytes, report, take)
    }
}
