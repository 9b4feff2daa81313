//! Finds the ranges of keys whose changes are so dense that the base is written again just there (S35).
//!
//! The base is seen as a row of cells, one for each block. Writing a cell again costs its bytes and gains three times
//! those of its changes, and every range costs a little for its file. The ranges with the best total are chosen.

use std::sync::Arc;

use types::PageKey;

use super::policy::SHARE_CHANGED;
use crate::pages::PageFile;

/// Uncompressed bytes that change from a key on.
pub(crate) type Change = (PageKey, u64);

/// A range of keys to write again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dense {
    pub(crate) from: PageKey,
    pub(crate) until: Option<PageKey>,
    /// Bytes of the base in it, and of its changes.
    pub(crate) bytes: u64,
    pub(crate) changes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Cell {
    from: PageKey,
    bytes: u64,
    changes: u64,
    is_locked: bool,
}

/// The dense ranges, ascending, of base entries that end at `until`. `changes` ascend. No range has fewer than `least`
/// bytes of them, or touches an entry that is locked.
pub(crate) fn ranges(
    (base, until): (&[Arc<PageFile>], Option<PageKey>),
    mut changes: &[Change],
    is_locked: impl Fn(usize) -> bool,
    least: u64,
) -> Vec<Dense> {
    let mut cells = Vec::new();
    for (at, entry) in base.iter().enumerate() {
        let next = base.get(at + 1).map_or(until, |next| next.meta.from);
        let own;
        (own, changes) = changes
            .split_at(changes.partition_point(|(key, _)| next.is_none_or(|next| *key < next)));
        let whole = Cell {
            from: entry.meta.from.unwrap_or(PageKey::MIN),
            bytes: entry.meta.own_bytes(),
            changes: own.iter().map(|(_, bytes)| bytes).sum(),
            is_locked: is_locked(at),
        };
        // An entry with few changes is not worth reading its index.
        let loaded = (!whole.is_locked && whole.changes >= least / 4).then(|| entry.loaded());
        match loaded {
            None => cells.push(whole),
            Some(Err(_)) => cells.push(Cell { is_locked: true, ..whole }),
            Some(Ok(loaded)) => {
                let blocks = entry.own_blocks(&loaded).iter().map(|at| (at.first, at.plain.into()));
                cells.extend(cells_of(whole.from, &Vec::from_iter(blocks), own, least / 16));
            }
        }
    }
    choose(&cells, until, least)
}

/// The cells of one entry. The first and the last have at least `edge` bytes, so that no smaller slice is left over.
fn cells_of(from: PageKey, blocks: &[Change], changes: &[Change], edge: u64) -> Vec<Cell> {
    let total: u64 = blocks.iter().map(|(_, bytes)| bytes).sum();
    let (mut cells, mut before) = (vec![Cell { from, bytes: 0, changes: 0, is_locked: false }], 0);
    for (at, (first, bytes)) in blocks.iter().enumerate() {
        // A key's versions may run over several blocks.
        if at > 0 && blocks[at - 1].0 < *first && before >= edge && total - before >= edge {
            cells.push(Cell { from: *first, bytes: 0, changes: 0, is_locked: false });
        }
        cells.last_mut().expect("never empty").bytes += bytes;
        before += bytes;
    }
    let mut at = 0;
    for (key, bytes) in changes {
        while cells.get(at + 1).is_some_and(|next| next.from <= *key) {
            at += 1;
        }
        cells[at].changes += bytes;
    }
    cells
}

fn choose(cells: &[Cell], until: Option<PageKey>, least: u64) -> Vec<Dense> {
    // The best totals so far with the last cell left alone, and with it taken; and for each cell, whether the best
    // way to leave it alone, and to take it, has taken the one before.
    let (mut left, mut taken) = (0, i128::MIN / 2);
    let mut took_previous = Vec::with_capacity(cells.len());
    for cell in cells {
        let gain = i128::from(cell.changes) * i128::from(SHARE_CHANGED) - i128::from(cell.bytes);
        let begun = left - i128::from(least);
        took_previous.push([taken > left, taken > begun]);
        (left, taken) =
            (left.max(taken), if cell.is_locked { i128::MIN / 2 } else { taken.max(begun) + gain });
    }
    let (mut ranges, mut is_taken, mut end) = (Vec::<Dense>::new(), taken > left, until);
    for (cell, took_previous) in cells.iter().zip(took_previous).rev() {
        let Cell { from, bytes, changes, .. } = *cell;
        match ranges.last_mut() {
            _ if !is_taken => {}
            Some(range) if Some(range.from) == end => {
                (range.from, range.bytes, range.changes) =
                    (from, range.bytes + bytes, range.changes + changes);
            }
            _ => ranges.push(Dense { from, until: end, bytes, changes }),
        }
        (is_taken, end) = (took_previous[usize::from(is_taken)], Some(from));
    }
    ranges.into_iter().rev().filter(|range| range.changes >= least).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> PageKey {
        PageKey([number as u8; PageKey::SIZE])
    }

    /// Of cells of ten bytes with these changes; 999 is locked.
    fn chosen(changes: &[u64]) -> Vec<(u8, Option<u8>)> {
        let cell = |(at, changes): (usize, &u64)| Cell {
            from: key(at),
            bytes: 10,
            changes: *changes,
            is_locked: *changes == 999,
        };
        let ranges = choose(&Vec::from_iter(changes.iter().enumerate().map(cell)), None, 25);
        ranges.iter().map(|range| (range.from.0[0], range.until.map(|key| key.0[0]))).collect()
    }

    #[test]
    fn ranges_are_dense_large_enough_and_bridge_only_short_gaps() {
        assert_eq!(chosen(&[]), []);
        assert_eq!(chosen(&[3; 50]), [], "less than a third");
        assert_eq!(chosen(&[4; 50]), [(0, None)]);
        assert_eq!(chosen(&[0, 24, 0]), [], "too small for a file");
        assert_eq!(
            chosen(&[1, 0, 500, 1]),
            [(2, Some(3))],
            "a growing table takes no neighbour along"
        );
        assert_eq!(chosen(&[500, 0, 0, 500]), [(0, None)]);
        assert_eq!(chosen(&[500, 0, 0, 0, 500]), [(0, Some(1)), (4, None)]);
        assert_eq!(chosen(&[500, 999, 500]), [(0, Some(1)), (2, None)]);
    }

    #[test]
    fn cells_begin_between_keys_and_not_near_an_edge() {
        let blocks = [1, 2, 3, 3, 4, 5].map(|first| (key(first), 10));
        let cells = cells_of(key(0), &blocks, &[(key(0), 1), (key(3), 2), (key(9), 4)], 20);
        let cells: Vec<_> =
            cells.iter().map(|cell| (cell.from.0[0], cell.bytes, cell.changes)).collect();
        assert_eq!(cells, [(0, 20, 1), (3, 20, 2), (4, 20, 4)]);
    }
}
