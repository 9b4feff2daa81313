//! I/O throttling for background writes, which share a disk with the log (S20).
//!
//! A file that is written at once and synced at the end is one long burst, and a commit that arrives meanwhile
//! waits for all of it. So files are written in small pieces, with a pause after each. There are no pauses
//! when no commit is waiting for the log, or when the flush backlog is too large.
//!
//! Waiting commits are detected without a clock: by whether writers have sent batches that are not durable yet
//! since the last pieces. So a segment under repair is not slowed down by its own catching up.

use std::io::IoSlice;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use env::{DiskError, File};

/// Bytes of a piece: a commit waits for one at most, and for those of other nodes on the same disk.
const PIECE: usize = 128 << 10;
/// A rest after a piece is so many times as long as its writing took.
const RESTS: u32 = 3;
/// So many pieces without a batch of that kind between them: nobody commits.
const QUIET: u32 = 32;
/// Bytes of a file that go to the disk at once then, while the next are on their way here.
const BURST: u64 = 4 << 20;
/// The disk is waited for after so many bytes: a commit that comes all the same waits for no more.
const AHEAD: u64 = 4 * BURST;

/// What background writes go by.
#[derive(Default)]
pub(crate) struct Throttle {
    /// Pieces written since the last batch that a commit may wait for.
    pieces: AtomicU32,
    urgent: AtomicBool,
    pile_percent: AtomicU32,
}

impl Throttle {
    /// Such a batch has come.
    pub(crate) fn note_commit(&self) {
        self.pieces.store(0, Ordering::Relaxed);
    }

    /// Whether what is to be written may not wait.
    pub(crate) fn set_urgent(&self, urgent: bool) {
        self.urgent.store(urgent, Ordering::Relaxed);
    }

    /// How far delta layers have piled up on the segment that is being merged.
    pub(crate) fn pile(&self) -> f64 {
        f64::from(self.pile_percent.load(Ordering::Relaxed)) / 100.0
    }

    pub(crate) fn set_pile(&self, pile: f64) {
        self.pile_percent.store((pile * 100.0) as u32, Ordering::Relaxed);
    }

    pub(crate) fn is_urgent(&self) -> bool {
        self.urgent.load(Ordering::Relaxed)
    }

    /// Counts a piece; how long the rest after it is, none where nobody commits.
    fn next_rests(&self) -> Option<u32> {
        if self.pieces.fetch_add(1, Ordering::Relaxed) >= QUIET {
            self.pieces.store(QUIET, Ordering::Relaxed);
            return None;
        }
        Some(if self.is_urgent() { 0 } else { RESTS })
    }

    /// Writes bytes that are durable afterwards.
    pub(crate) fn write_durable(
        &self,
        file: &dyn File,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), DiskError> {
        for (done, piece) in (0..).step_by(PIECE).zip(bytes.chunks(PIECE)) {
            let at = offset + done as u64;
            match self.next_rests() {
                Some(rests) => file.write_at_leisure(at, &[IoSlice::new(piece)], rests)?,
                None => return file.write_at_durable(at, &[IoSlice::new(&bytes[done..])]),
            }
        }
        Ok(())
    }

    /// Writes bytes of a file that is synced before anything refers to it.
    pub(crate) fn write(
        &self,
        file: &dyn File,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), DiskError> {
        let mut at = offset;
        for piece in bytes.chunks(PIECE) {
            let slices = [IoSlice::new(piece)];
            if let Some(rests) = self.next_rests() {
                file.write_at_leisure(at, &slices, rests)?;
            } else {
                file.write_at(at, &slices)?;
                let end = at + piece.len() as u64;
                if at / AHEAD < end / AHEAD {
                    file.sync()?;
                } else if at / BURST < end / BURST {
                    file.uncache(at / BURST * BURST, BURST);
                }
            }
            at += piece.len() as u64;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// Remembers how each write was asked for: its offset, and rests when it was to be durable. Counts syncs, and how
    /// often the disk was told to begin.
    #[derive(Default)]
    struct Asked(Mutex<Vec<(u64, Option<u32>)>>, AtomicU32, AtomicU32);

    impl Asked {
        fn take(&self) -> Vec<(u64, Option<u32>)> {
            std::mem::take(&mut *self.0.lock().expect("no panic"))
        }
    }

    impl File for Asked {
        fn read_at(&self, _: u64, _: &mut [u8]) -> Result<(), DiskError> {
            unreachable!("nothing is read")
        }
        fn write_at(&self, offset: u64, _: &[IoSlice<'_>]) -> Result<(), DiskError> {
            self.0.lock().expect("no panic").push((offset, None));
            Ok(())
        }
        fn write_at_durable(&self, offset: u64, slices: &[IoSlice<'_>]) -> Result<(), DiskError> {
            self.write_at_leisure(offset, slices, 0)
        }
        fn write_at_leisure(
            &self,
            offset: u64,
            _: &[IoSlice<'_>],
            rests: u32,
        ) -> Result<(), DiskError> {
            self.0.lock().expect("no panic").push((offset, Some(rests)));
            Ok(())
        }
        fn sync(&self) -> Result<(), DiskError> {
            self.1.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }
        fn uncache(&self, _: u64, _: u64) {
            self.2.fetch_add(1, Ordering::Relaxed);
        }
        fn len(&self) -> Result<u64, DiskError> {
            Ok(0)
        }
        fn set_len(&self, _: u64) -> Result<(), DiskError> {
            Ok(())
        }
    }

    #[test]
    fn what_must_be_durable_rests_for_commits_and_ends_in_one_write_without_them() {
        let (throttle, file) = (Throttle::default(), Asked::default());
        throttle.write_durable(&file, 7, &vec![0; 2 * PIECE * QUIET as usize]).expect("written");
        let piece =
            |n: u32| (7 + u64::from(n) * PIECE as u64, Some(if n < QUIET { RESTS } else { 0 }));
        assert_eq!(file.take(), (0..=QUIET).map(piece).collect::<Vec<_>>());
    }

    #[test]
    fn pieces_leave_the_disk_to_a_log_that_is_written_and_go_on_at_once_where_none_is() {
        let (throttle, file) = (Throttle::default(), Asked::default());
        let write = |bytes| throttle.write(&file, 7, &vec![0; bytes]).expect("written");
        write(PIECE + 1);
        assert_eq!(file.take(), [(7, Some(RESTS)), (7 + PIECE as u64, Some(RESTS))]);
        throttle.set_urgent(true);
        write(1);
        assert_eq!(file.take(), [(7, Some(0))], "still no burst");
        throttle.set_urgent(false);
        write(PIECE * QUIET as usize);
        assert_eq!(file.take().last().map(|(_, rests)| *rests), Some(None), "nobody commits");
        let told = || (file.1.load(Ordering::Relaxed), file.2.load(Ordering::Relaxed));
        assert_eq!(told(), (0, 1), "a whole burst has gone by, which began with rests");
        throttle.write(&file, BURST + 7, &vec![0; AHEAD as usize]).expect("written");
        assert_eq!(told(), (1, 4));
        file.take();
        throttle.note_commit();
        write(1);
        assert_eq!(file.take(), [(7, Some(RESTS))]);
    }
}
