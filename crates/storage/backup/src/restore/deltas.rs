//! Turns the changes above a plan's chunks back into records, for a caller that has no redo: the nodes then apply them
//! (rule B26). Delta files are sorted by key, so they are read once for each window of positions that fits into memory.

use types::{GroupId, Lsn, Span};

use super::Report;
use super::window::{Parts, Window};
use crate::format::delta::Bounds;
use crate::format::manifest::FileRef;
use crate::layers::objects::Objects;
use crate::layers::piece::Piece;

/// Files that are read at once.
const FILES_AHEAD: usize = 8;

/// The changes above the chunks of some pieces.
pub(super) struct Deltas<'a> {
    pub objects: Objects<'a>,
    /// Each group's pieces, in key order.
    pub groups: &'a [Vec<Piece>],
    /// Their files, by lowest position.
    pub files: &'a [(GroupId, FileRef)],
    /// Where they end.
    pub upto: Lsn,
}

impl Deltas<'_> {
    /// Hands `take` each record in the log's order, without the changes that a chunk contains.
    pub fn records(
        &self,
        memory_bytes: u64,
        report: Report<'_>,
        mut take: impl FnMut(Span, Parts) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut after = Lsn::ZERO;
        while after < self.upto {
            let mut window = self.window(after, memory_bytes, &mut *report)?;
            after = window.upto;
            while let Some((span, parts)) = window.pop(Lsn::MAX) {
                take(span, parts)?;
            }
        }
        Ok(())
    }

    fn window(&self, after: Lsn, bytes_max: u64, report: Report<'_>) -> anyhow::Result<Window> {
        let mut window = Window::new(after, self.upto);
        let done = self.files.iter().filter(|(_, file)| file.bounds.high <= after).count();
        for batch in self.files.chunks(FILES_AHEAD) {
            let wanted: Vec<_> =
                batch.iter().filter(|(_, file)| window.overlaps(&file.bounds)).collect();
            report("restoring changes", done as u64, self.files.len() as u64)?;
            let slices = self.objects.each(wanted, |(group, file)| {
                let is_wanted = |bounds: &Bounds| {
                    window.overlaps(bounds) && self.lacking(*group, *bounds).next().is_some()
                };
                let table = self.objects.table(file.address)?;
                Ok((*group, self.objects.slice((file.address.0, &table), &is_wanted)?))
            })?;
            for (group, entries) in slices {
                for entry in entries {
                    if window.overlaps(&entry.bounds()) {
                        for piece in self.lacking(group, entry.bounds()) {
                            window.add(group, &entry, &(piece.from..piece.to));
                        }
                        window.shrink_to(bytes_max);
                    }
                }
            }
        }
        Ok(window)
    }

    /// The pieces whose chunks may lack changes within these bounds.
    fn lacking(&self, group: GroupId, bounds: Bounds) -> impl Iterator<Item = &Piece> {
        let pieces = self.groups.get(group.0 as usize).map_or(&[][..], Vec::as_slice);
        let first = pieces.partition_point(|piece| piece.to <= bounds.first);
        pieces[first..]
            .iter()
            .take_while(move |piece| piece.from <= bounds.last)
            .filter(move |piece| bounds.touches(&(piece.from..piece.to), piece.after, piece.upto))
    }
}
