//! Which blocks to fetch besides a missed one (rules C11 and C12). Pure.
//!
//! Blocks travel in aligned chunks, one request each, so that concurrent requests never overlap.

use std::collections::VecDeque;
use std::ops::Range;

use seam::{BLOCKS_PER_SEGMENT, SegmentName};

/// Blocks of a chunk: 512 KiB.
pub(crate) const CHUNK_BLOCKS: u32 = seam::ring::CHUNK_BLOCKS;
/// Smallest and largest number of blocks requested ahead of a scan.
pub(super) const WINDOW_MIN: u32 = 8;
pub(super) const WINDOW_MAX: u32 = 2048;
/// The window is this many times what the scan has covered.
const GROWTH: u32 = 4;
/// Scans followed per process; a join has several.
const SCANS_MAX: usize = 8;
/// A chunk costs about as much as this many single misses. Fetching it after that many at most doubles the cost,
/// even if nothing else in it is ever read.
const DENSE_BLOCKS: usize = 6;

/// What to fetch for a miss that continues a scan.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// Together with the missed blocks, in the same request.
    pub(super) now: Range<u32>,
    /// In the background.
    pub(super) later: Range<u32>,
}

#[derive(Debug)]
struct Scan {
    name: SegmentName,
    start: u32,
    /// Just past the last miss.
    next: u32,
    /// Just past what has been requested.
    requested: u32,
}

impl Scan {
    /// A miss may skip blocks that are present, in shared buffers, or a parallel worker's.
    fn is_continued_by(&self, name: &SegmentName, first: u32) -> bool {
        let ahead = self.requested - self.next;
        self.name == *name && (self.next..=self.requested + ahead).contains(&first)
    }
}

/// The recent misses of one process, newest first.
#[derive(Debug, Default)]
pub(super) struct Scans(VecDeque<Scan>);

impl Scans {
    /// Notes a miss of one block, unless it continues a scan. Returns whether it has.
    pub(super) fn note_if_scattered(&mut self, name: &SegmentName, block: u32) -> bool {
        !self.0.iter().any(|scan| scan.is_continued_by(name, block))
            && self.note(name, block..block.saturating_add(1), 0, 0).is_none()
    }

    /// Notes a miss. `hint`: blocks that the process says it will read next.
    pub(super) fn note(
        &mut self,
        name: &SegmentName,
        missed: Range<u32>,
        hint: u32,
        window_max: u32,
    ) -> Option<Plan> {
        let end = missed.end.min(BLOCKS_PER_SEGMENT);
        let first = missed.start.min(end);
        let known = self.0.iter().position(|scan| scan.is_continued_by(name, first));
        let known = known.and_then(|at| self.0.remove(at));
        let grown = known.as_ref().map_or(0, |scan| ((end - scan.start) * GROWTH).max(WINDOW_MIN));
        let window = grown.max(hint).min(window_max);
        let unit = if window < CHUNK_BLOCKS { 1 } else { CHUNK_BLOCKS };
        let wanted = (end + window).next_multiple_of(unit).min(BLOCKS_PER_SEGMENT);
        let (start, before) = known.map_or((first, end), |scan| (scan.start, scan.requested));
        self.0.truncate(SCANS_MAX - 1);
        self.0.push_front(Scan { name: *name, start, next: end, requested: wanted.max(before) });
        let now = first..wanted.min(chunk_of(first).end);
        (wanted > end).then(|| Plan { later: now.end.max(before).min(wanted)..wanted, now })
    }
}

/// The chunk that a block is in.
pub(crate) fn chunk_of(block: u32) -> Range<u32> {
    let start = block - block % CHUNK_BLOCKS;
    start..start.saturating_add(CHUNK_BLOCKS)
}

/// A range, cut at the chunks' boundaries.
pub(crate) fn chunks(mut rest: Range<u32>) -> impl Iterator<Item = Range<u32>> {
    std::iter::from_fn(move || {
        let piece = rest.start..rest.end.min(chunk_of(rest.start).end);
        rest.start = piece.end;
        (!piece.is_empty()).then_some(piece)
    })
}

/// Whether so much of a block's chunk has been used that the rest is worth fetching.
pub(super) fn is_dense(block: u32, is_used: impl Fn(u32) -> bool) -> bool {
    chunk_of(block).filter(|block| is_used(*block)).count() >= DENSE_BLOCKS
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(relation: u32) -> SegmentName {
        SegmentName { relation, ..SegmentName::default() }
    }

    fn miss(scans: &mut Scans, relation: u32, block: u32) -> Option<(Range<u32>, Range<u32>)> {
        let plan = scans.note(&name(relation), block..block + 1, 0, WINDOW_MAX);
        plan.map(|plan| (plan.now, plan.later))
    }

    #[test]
    fn the_window_grows_with_the_scan_and_other_misses_do_not_disturb_it() {
        let scans = &mut Scans::default();
        assert_eq!(miss(scans, 7, 0), None);
        assert_eq!(miss(scans, 7, 1), Some((1..10, 10..10)));
        assert_eq!(miss(scans, 8, 10), None);
        assert_eq!(miss(scans, 7, 5_000), None);
        assert_eq!(miss(scans, 7, 10), Some((10..55, 55..55)));
        assert_eq!(miss(scans, 7, 55), Some((55..64, 64..320)));
        assert_eq!(miss(scans, 7, 64), Some((64..128, 320..384)), "nothing is requested twice");
        assert_eq!(miss(scans, 7, 600), Some((600..640, 640..2_688)), "after a gap");
    }

    #[test]
    fn a_whole_file_takes_few_misses_and_nothing_is_fetched_past_its_end() {
        let (scans, mut block, mut misses) = (&mut Scans::default(), 0, 0);
        while block < BLOCKS_PER_SEGMENT {
            misses += 1;
            block = miss(scans, 7, block).map_or(block + 1, |(_, later)| later.end);
        }
        assert_eq!(block, BLOCKS_PER_SEGMENT);
        assert!(misses <= BLOCKS_PER_SEGMENT / WINDOW_MAX + 6, "{misses}");
        assert_eq!(scans.note(&name(7), u32::MAX..u32::MAX, u32::MAX, WINDOW_MAX), None);
    }

    #[test]
    fn scattered_misses_fetch_nothing_more() {
        let scans = &mut Scans::default();
        assert!((0..10_000).all(|at| miss(scans, 7, at * 7_919 % 100_003).is_none()));
    }

    #[test]
    fn ranges_are_cut_at_chunk_boundaries() {
        assert_eq!(chunks(60..130).collect::<Vec<_>>(), [60..64, 64..128, 128..130]);
        assert_eq!(chunks(5..5).count(), 0);
    }
}
