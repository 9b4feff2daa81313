//! The replacement policy of the local page caches: a clock over the blocks of many files. A block that was used since
//! the hand last passed is spared once.

use std::io;

/// So many files are cheap to list. More are listed only once a revolution.
pub const FEW_FILES: usize = 4096;
/// Files stay open until their blocks are evicted, so one pick takes from at most this many.
const FILES_MAX: usize = 256;
/// Where the hand stands in a file that it has finished.
const END: u32 = u32::MAX;

/// The files of a cache.
pub trait Files {
    /// Orders the files. The default is not above any file's.
    type Name: Copy + Default + Ord;
    /// An open file.
    type File: Blocks;

    /// The files, in ascending order.
    ///
    /// # Errors
    /// When they cannot be listed.
    fn list(&self) -> io::Result<Vec<Self::Name>>;

    /// `None` if the file is gone, or none of its blocks may be evicted.
    ///
    /// # Errors
    /// When it cannot be opened.
    fn open(&self, name: &Self::Name) -> io::Result<Option<Self::File>>;
}

/// The blocks of one file.
pub trait Blocks {
    /// The blocks from `first` on that could be evicted, in ascending order, and whether each is marked as used.
    ///
    /// # Errors
    /// When the file cannot be examined.
    fn cached(&self, first: u32) -> io::Result<impl Iterator<Item = (u32, bool)>>;

    /// Removes a block's mark.
    fn clear_used(&self, block: u32);
}

/// Blocks to evict, by file.
pub type Picked<F> = Vec<(<F as Files>::File, Vec<u32>)>;

/// The clock's hand.
#[derive(Debug, Default)]
pub struct Clock<Name> {
    /// The next block to look at.
    hand: (Name, u32),
    /// The files as last listed.
    names: Vec<Name>,
}

impl<Name: Copy + Default + Ord> Clock<Name> {
    /// Picks up to `want` blocks in at most two revolutions. A block may be picked in both.
    ///
    /// # Errors
    /// Those of `files`.
    pub fn pick<F: Files<Name = Name>>(&mut self, files: &F, want: usize) -> io::Result<Picked<F>> {
        let mut names = std::mem::take(&mut self.names);
        if names.len() <= FEW_FILES {
            names = files.list()?;
        }
        let start = names.partition_point(|name| *name < self.hand.0);
        let (mut picked, mut count, mut has_wrapped) = (Vec::new(), 0, false);
        for name in names.iter().cycle().skip(start).take(names.len() * 2) {
            if count >= want || picked.len() >= FILES_MAX {
                break;
            }
            has_wrapped |= names.first() == Some(name) && *name != self.hand.0;
            let first = if *name == self.hand.0 { self.hand.1 } else { 0 };
            let Some(file) = files.open(name)? else {
                self.hand = (*name, END);
                continue;
            };
            let (blocks, next) = sweep(&file, first, want - count)?;
            self.hand = (*name, next);
            count += blocks.len();
            if !blocks.is_empty() {
                picked.push((file, blocks));
            }
            if next == END && names.last() == Some(name) {
                self.hand = Default::default();
            }
        }
        if !has_wrapped {
            self.names = names;
        }
        Ok(picked)
    }
}

/// Unused blocks from `first` on, and where to go on.
fn sweep(file: &impl Blocks, first: u32, want: usize) -> io::Result<(Vec<u32>, u32)> {
    let mut blocks = Vec::new();
    for (block, is_used) in file.cached(first)? {
        if is_used {
            file.clear_used(block);
            continue;
        }
        blocks.push(block);
        if blocks.len() >= want {
            return Ok((blocks, block.saturating_add(1)));
        }
    }
    Ok((blocks, END))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A name, and whether each block is used.
    type File<'a> = (usize, &'a [Cell<bool>]);

    impl<'a> Files for &'a [[Cell<bool>; 3]] {
        type Name = usize;
        type File = File<'a>;

        fn list(&self) -> io::Result<Vec<usize>> {
            Ok((0..self.len()).collect())
        }

        fn open(&self, name: &usize) -> io::Result<Option<File<'a>>> {
            let all: &'a [[Cell<bool>; 3]] = self;
            Ok(all.get(*name).map(|blocks| (*name, &blocks[..])))
        }
    }

    impl Blocks for File<'_> {
        fn cached(&self, first: u32) -> io::Result<impl Iterator<Item = (u32, bool)>> {
            Ok((0..).zip(self.1.iter().map(Cell::get)).skip(first as usize))
        }

        fn clear_used(&self, block: u32) {
            self.1[block as usize].set(false);
        }
    }

    #[test]
    fn a_used_block_is_spared_once_and_the_hand_goes_on_where_it_stopped() {
        let files = [[true, false, false], [false, true, false]].map(|file| file.map(Cell::new));
        let mut clock = Clock::<usize>::default();
        let mut pick = |want: usize| -> Vec<(usize, Vec<u32>)> {
            let picked = clock.pick(&files.as_slice(), want).expect("in memory");
            picked.into_iter().map(|((name, _), blocks)| (name, blocks)).collect()
        };
        assert_eq!(pick(1), [(0, vec![1])]);
        assert_eq!(pick(3), [(0, vec![2]), (1, vec![0, 2])]);
        assert_eq!(pick(1), [(0, vec![0])]);
    }
}
