//! Which blocks a writer has cached, most valuable first, and how that is stored. Pure.
//!
//! ```text
//! set    version (1 byte), then files to the end; no bytes at all is the empty set
//! file   tablespace, database, relation, fork, segment, number of runs, runs
//! run    blocks skipped since the previous run, blocks in this one
//! ```
//!
//! Numbers are LEB128. A file may appear twice: among the recently used blocks, and among the others.

use std::ops::Range;

use seam::{BLOCKS_PER_SEGMENT, SegmentName};

const VERSION: u8 = 1;

/// A stored working set that cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WorkingSetError {
    /// A newer version wrote it.
    #[error("the stored working set has format {0}, but this version reads format {VERSION}")]
    Version(u8),
    /// It is cut short, or names blocks that no file has.
    #[error("the stored working set is malformed")]
    Malformed,
}

/// See the module's description.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkingSet {
    files: Vec<(SegmentName, Vec<Range<u32>>)>,
}

impl WorkingSet {
    /// Appends blocks of a file. Those that do not ascend or lie past a file's end are left out.
    pub fn push(&mut self, name: SegmentName, blocks: impl IntoIterator<Item = u32>) {
        let mut runs: Vec<Range<u32>> = Vec::new();
        for block in blocks.into_iter().filter(|block| *block < BLOCKS_PER_SEGMENT) {
            match runs.last_mut() {
                Some(run) if run.end == block => run.end += 1,
                Some(run) if run.end > block => {}
                _ => runs.push(block..block + 1),
            }
        }
        if !runs.is_empty() {
            self.files.push((name, runs));
        }
    }

    /// Appends another set, as less valuable.
    pub fn append(&mut self, mut other: WorkingSet) {
        self.files.append(&mut other.files);
    }

    /// Each file with its runs of blocks.
    pub fn files(&self) -> impl Iterator<Item = (&SegmentName, &[Range<u32>])> {
        self.files.iter().map(|(name, runs)| (name, runs.as_slice()))
    }

    /// Number of blocks.
    #[must_use]
    pub fn blocks(&self) -> u64 {
        self.files.iter().flat_map(|(_, runs)| runs).map(|run| run.len() as u64).sum()
    }

    /// The stored form of as many files as fit into `bytes_max`.
    #[must_use]
    pub fn encode(&self, bytes_max: usize) -> Vec<u8> {
        let mut out = vec![VERSION];
        for (name, runs) in &self.files {
            let before = out.len();
            let SegmentName { tablespace, database, relation, fork, segment } = *name;
            for number in [tablespace, database, relation, fork, segment, runs.len() as u32] {
                put(&mut out, number);
            }
            let mut end = 0;
            for run in runs {
                put(&mut out, run.start - end);
                put(&mut out, run.end - run.start);
                end = run.end;
            }
            if out.len() > bytes_max {
                out.truncate(before);
                break;
            }
        }
        out
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// When it is of another format, or malformed.
    pub fn decode(bytes: &[u8]) -> Result<WorkingSet, WorkingSetError> {
        let mut rest = match bytes.split_first() {
            None => &[][..],
            Some((&VERSION, rest)) => rest,
            Some((other, _)) => return Err(WorkingSetError::Version(*other)),
        };
        let mut files = Vec::new();
        while !rest.is_empty() {
            files.push(take_file(&mut rest).ok_or(WorkingSetError::Malformed)?);
        }
        Ok(WorkingSet { files })
    }
}

fn take_file(rest: &mut &[u8]) -> Option<(SegmentName, Vec<Range<u32>>)> {
    let name = SegmentName {
        tablespace: take(rest)?,
        database: take(rest)?,
        relation: take(rest)?,
        fork: take(rest).filter(|fork| *fork <= pgwal::keys::Fork::Init as u32)?,
        segment: take(rest).filter(|segment| segment.checked_mul(BLOCKS_PER_SEGMENT).is_some())?,
    };
    let (mut runs, mut end) = (Vec::new(), 0u32);
    for _ in 0..take(rest)? {
        let start = end.checked_add(take(rest)?)?;
        end = start.checked_add(take(rest)?).filter(|end| *end <= BLOCKS_PER_SEGMENT)?;
        runs.push(start..end);
    }
    Some((name, runs))
}

fn put(out: &mut Vec<u8>, mut number: u32) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn take(rest: &mut &[u8]) -> Option<u32> {
    let mut number = 0u64;
    for shift in [0, 7, 14, 21, 28] {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return u32::try_from(number).ok();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(relation: u32) -> SegmentName {
        SegmentName { tablespace: 1663, database: 5, relation, fork: 0, segment: 3 }
    }

    /// Numbers from a seed (xorshift).
    fn random(seed: u32) -> impl FnMut() -> u32 {
        let mut state = seed.wrapping_mul(0x9e37_79b1) | 1;
        move || {
            state ^= state << 13;
            state ^= state >> 17;
            state ^= state << 5;
            state
        }
    }

    fn some_set(next: &mut impl FnMut() -> u32) -> WorkingSet {
        let mut set = WorkingSet::default();
        for _ in 0..next() % 5 {
            let (file, first, one_in) = (name(next()), next() % BLOCKS_PER_SEGMENT, next() % 9 + 1);
            set.push(file, (first..first + 300).filter(|_| next().is_multiple_of(one_in)));
        }
        set
    }

    #[test]
    fn a_set_survives_storage_and_damage_never_panics() {
        for seed in 0..300 {
            let next = &mut random(seed);
            let set = some_set(next);
            let mut bytes = set.encode(usize::MAX);
            assert_eq!(WorkingSet::decode(&bytes).as_ref(), Ok(&set), "seed {seed}");
            let at = next() as usize % bytes.len();
            bytes[at] = next() as u8;
            bytes.truncate(bytes.len() - next() as usize % 2);
            if let Ok(other) = WorkingSet::decode(&bytes) {
                let mut runs = other.files().flat_map(|(_, runs)| runs);
                assert!(runs.all(|run| run.end <= BLOCKS_PER_SEGMENT), "seed {seed}");
            }
        }
    }

    #[test]
    fn the_stored_form_is_stable_and_drops_the_least_valuable_files_first() {
        let mut set = WorkingSet::default();
        set.push(name(7), 0..BLOCKS_PER_SEGMENT);
        set.push(name(8), [2, 3, 9]);
        let first = [1, 0xff, 12, 5, 7, 0, 3, 1, 0, 0x80, 0x80, 8];
        assert_eq!(set.encode(100), [&first[..], &[0xff, 12, 5, 8, 0, 3, 2, 2, 2, 5, 1]].concat());
        assert_eq!(set.encode(20), first);
        assert_eq!(WorkingSet::decode(&[]), Ok(WorkingSet::default()));
        assert_eq!(WorkingSet::decode(&[2]), Err(WorkingSetError::Version(2)));
        assert_eq!(WorkingSet::decode(&first[..11]), Err(WorkingSetError::Malformed));
    }
}
