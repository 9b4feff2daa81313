//! Mailboxes, in which processes ask the daemon's event loops for single pages (rule H17).
//!
//! ```text
//!        process            loop                loop
//!  any ─────────► ASKED ──────────► ANSWERING ────────► ANSWERED, with the page
//!                   └── loop ─────► DECLINED: the process asks on its socket
//! ```
//!
//! A mailbox's word also counts its requests, so an answer can only go to the request that it is for. A process rings its
//! loop's bell only if the loop sleeps. Both look at the other's word after writing their own, so no request is missed.
//!
//! The processes of 32 mailboxes sleep on one futex, each with a bit of its own, so that one call wakes a whole batch.

use std::cell::UnsafeCell;
use std::mem::offset_of;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst, fence};

use crate::{Page, SegmentName, descriptor, sys};

/// Mailboxes of an area.
pub const MAILBOXES: usize = 4096;
/// Most event loops of a daemon.
pub const LOOPS_MAX: usize = 8;

const DECLINED: u32 = 0;
const ASKED: u32 = 1;
const ANSWERING: u32 = 2;
const ANSWERED: u32 = 3;
const PHASE: u32 = 3;
/// After so long without an answer, a process checks whether the daemon is still there.
const WAIT_NANOSECONDS: i64 = 20_000_000;

#[repr(C, align(64))]
struct Mailbox {
    word: AtomicU32,
    /// The segment file and the block.
    key: [AtomicU32; 6],
    page: UnsafeCell<Page>,
}

/// What a loop shares with its processes.
#[repr(C, align(64))]
struct Inbox {
    is_asleep: AtomicU32,
    /// A bit for each mailbox with a request that the loop has not seen.
    asked: [AtomicU64; MAILBOXES / 64],
}

/// See the module's description.
#[repr(C)]
pub struct Mailboxes {
    inboxes: [Inbox; LOOPS_MAX],
    /// Each counts the wake-ups of 32 mailboxes.
    futexes: [AtomicU32; MAILBOXES / 32],
    mailboxes: [Mailbox; MAILBOXES],
}

impl std::fmt::Debug for Mailboxes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Mailboxes")
    }
}

/// A mailbox, and the loop that serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    /// Below [`MAILBOXES`].
    pub mailbox: u16,
    /// Below [`LOOPS_MAX`].
    pub event_loop: u16,
}

/// A request that a loop has taken, and must answer or decline.
#[derive(Debug)]
pub struct Miss {
    /// The number of its mailbox.
    pub mailbox: usize,
    /// The segment file.
    pub name: SegmentName,
    /// The block within it.
    pub block: u32,
    word: u32,
}

/// The processes that have been answered and not woken yet: for each futex, their bits.
#[derive(Debug, Default)]
pub struct Wakeups(Vec<(usize, u32)>);

/// Sleeps until this mailbox's bit is woken, unless the futex is no longer `seen`. False after a timeout or a signal.
fn wait(futex: &AtomicU32, seen: u32, mailbox: usize) -> bool {
    let mut until = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the place for the answer is valid.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut until) };
    let nanoseconds = until.tv_nsec + WAIT_NANOSECONDS;
    until.tv_sec += nanoseconds / 1_000_000_000;
    until.tv_nsec = nanoseconds % 1_000_000_000;
    let (word, bit, how) = (futex.as_ptr(), 1_u32 << (mailbox % 32), libc::FUTEX_WAIT_BITSET);
    // SAFETY: the word and the time are valid for the duration of the call.
    let result =
        unsafe { libc::syscall(libc::SYS_futex, word, how, seen, &raw const until, 0_usize, bit) };
    matches!(sys::check(result), Ok(_) | Err(libc::EAGAIN))
}

fn key_of(name: &SegmentName, block: u32) -> [u32; 6] {
    [name.tablespace, name.database, name.relation, name.fork, name.segment, block]
}

impl Mailbox {
    fn key(&self) -> [u32; 6] {
        self.key.each_ref().map(|word| word.load(SeqCst))
    }

    fn set_key(&self, key: [u32; 6]) {
        self.key.iter().zip(key).for_each(|(word, value)| word.store(value, SeqCst));
    }

    /// Ends the phase ASKED of the request that had this word.
    fn take_up(&self, asked: u32, phase: u32) -> bool {
        self.word.compare_exchange(asked, asked & !PHASE | phase, SeqCst, SeqCst).is_ok()
    }
}

impl Mailboxes {
    pub(crate) const HEADER: Range<usize> = 0..offset_of!(Mailboxes, mailboxes);

    pub(crate) fn bytes_of(number: usize) -> Range<usize> {
        let start = Mailboxes::HEADER.end + number * size_of::<Mailbox>();
        start..start + size_of::<Mailbox>()
    }

    /// Asks for a page. False if the loop has declined. `socket` is the connection that the mailbox belongs to.
    ///
    /// # Errors
    /// EPIPE when the daemon has gone.
    pub(crate) fn ask(
        &self,
        (address, bell, socket): (Address, i32, i32),
        (name, block): (&SegmentName, u32),
        page: &mut Page,
    ) -> Result<bool, i32> {
        let number = usize::from(address.mailbox);
        let mailbox = self.mailboxes.get(number).ok_or(libc::EPROTO)?;
        let inbox = self.inboxes.get(usize::from(address.event_loop)).ok_or(libc::EPROTO)?;
        let request = (mailbox.word.load(SeqCst) | PHASE).wrapping_add(1);
        mailbox.set_key(key_of(name, block));
        mailbox.word.store(request | ASKED, SeqCst);
        inbox.asked.get(number / 64).ok_or(libc::EPROTO)?.fetch_or(1 << (number % 64), SeqCst);
        if inbox.is_asleep.load(SeqCst) != 0 && inbox.is_asleep.swap(0, SeqCst) != 0 {
            sys::write(bell, &1_u64.to_ne_bytes())?;
        }
        let is_open = |word: u32| word == request | ASKED || word == request | ANSWERING;
        let futex = self.futexes.get(number / 32).ok_or(libc::EPROTO)?;
        let word = loop {
            let (seen, word) = (futex.load(SeqCst), mailbox.word.load(SeqCst));
            if !is_open(word) {
                break word;
            }
            // The daemon sends nothing unasked, so this is the end of the connection.
            if !wait(futex, seen, number) && descriptor::is_readable(socket, 0) {
                return Err(libc::EPIPE);
            }
        };
        if word != request | ANSWERED {
            return Ok(false);
        }
        // SAFETY: a loop writes the page only in the phase ANSWERING.
        unsafe { std::ptr::copy_nonoverlapping(mailbox.page.get(), page, 1) };
        // The copy must be complete before the word is checked.
        fence(SeqCst);
        Ok(mailbox.key() == key_of(name, block) && mailbox.word.load(SeqCst) == word)
    }

    /// Passes the new requests of a loop's mailboxes to `take`.
    pub fn take_misses(&self, event_loop: usize, mut take: impl FnMut(Miss)) {
        let Some(inbox) = self.inboxes.get(event_loop) else { return };
        for (at, bits) in inbox.asked.iter().enumerate() {
            let mut bits = if bits.load(SeqCst) == 0 { 0 } else { bits.swap(0, SeqCst) };
            while bits != 0 {
                let number = at * 64 + bits.trailing_zeros() as usize;
                bits &= bits - 1;
                let Some(mailbox) = self.mailboxes.get(number) else { continue };
                let word = mailbox.word.load(SeqCst);
                let [tablespace, database, relation, fork, segment, block] = mailbox.key();
                if word & PHASE == ASKED {
                    let name = SegmentName { tablespace, database, relation, fork, segment };
                    take(Miss { mailbox: number, name, block, word });
                }
            }
        }
    }

    /// From now on the next request rings the loop's bell. False if there are requests already.
    #[must_use]
    pub fn prepare_sleep(&self, event_loop: usize) -> bool {
        self.inboxes.get(event_loop).is_none_or(|inbox| {
            inbox.is_asleep.store(1, SeqCst);
            inbox.asked.iter().all(|bits| bits.load(SeqCst) == 0)
        })
    }

    /// The loop will look for requests before it sleeps again.
    pub fn set_awake(&self, event_loop: usize) {
        self.inboxes.get(event_loop).inspect(|inbox| inbox.is_asleep.store(0, SeqCst));
    }

    /// Gives the process its page, if it still waits for it. [`Mailboxes::wake`] must follow.
    pub fn answer(&self, miss: &Miss, page: &Page, wakeups: &mut Wakeups) {
        let Some(mailbox) = self.mailboxes.get(miss.mailbox) else { return };
        if mailbox.take_up(miss.word, ANSWERING) {
            // A process that sees any of the new page must see the new phase.
            fence(SeqCst);
            mailbox.set_key(key_of(&miss.name, miss.block));
            // SAFETY: in this phase nobody else reads or writes the page.
            unsafe { std::ptr::copy_nonoverlapping(page, mailbox.page.get(), 1) };
            mailbox.word.store(miss.word | ANSWERED, SeqCst);
            let (futex, bit) = (miss.mailbox / 32, 1 << (miss.mailbox % 32));
            match wakeups.0.iter_mut().find(|(known, _)| *known == futex) {
                Some((_, bits)) => *bits |= bit,
                None => wakeups.0.push((futex, bit)),
            }
        }
    }

    /// Wakes the processes that have been answered.
    pub fn wake(&self, wakeups: Wakeups) {
        wakeups.0.into_iter().for_each(|(futex, bits)| self.wake_bits(futex, bits));
    }

    fn wake_bits(&self, futex: usize, bits: u32) {
        let Some(futex) = self.futexes.get(futex) else { return };
        futex.fetch_add(1, SeqCst);
        let (word, how) = (futex.as_ptr(), libc::FUTEX_WAKE_BITSET);
        // SAFETY: the word is valid for the duration of the call.
        unsafe { libc::syscall(libc::SYS_futex, word, how, i32::MAX, 0_usize, 0_usize, bits) };
    }

    /// Sends the process to its socket.
    pub fn decline(&self, miss: &Miss) {
        let Some(mailbox) = self.mailboxes.get(miss.mailbox) else { return };
        if mailbox.take_up(miss.word, DECLINED) {
            self.wake_bits(miss.mailbox / 32, 1 << (miss.mailbox % 32));
        }
    }

    /// Makes a mailbox whose process has gone fit for another. No answer to an earlier request reaches it afterwards.
    pub fn reset(&self, number: usize) {
        let Some(mailbox) = self.mailboxes.get(number) else { return };
        loop {
            let word = mailbox.word.load(SeqCst);
            match word & PHASE {
                ASKED if mailbox.take_up(word, DECLINED) => return,
                ASKED | ANSWERING => sys::sleep(1),
                _ => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::area::OwnedArea;

    const ADDRESS: Address = Address { mailbox: 70, event_loop: 1 };

    /// The first byte of the page that a process gets.
    fn ask(owned: &OwnedArea, socket: &UnixStream, block: u32) -> Result<Option<u8>, i32> {
        let (mut page, fd) = ([0; size_of::<Page>()], socket.as_raw_fd());
        let wanted = (&SegmentName::default(), block);
        let is_answered = owned.area.mailboxes().ask((ADDRESS, fd, fd), wanted, &mut page)?;
        Ok(is_answered.then_some(page[0]))
    }

    fn answer(mailboxes: &Mailboxes, miss: &Miss, byte: u8) {
        let mut wakeups = Wakeups::default();
        mailboxes.answer(miss, &[byte; size_of::<Page>()], &mut wakeups);
        mailboxes.wake(wakeups);
    }

    fn next_miss(mailboxes: &Mailboxes) -> Miss {
        let mut taken = None;
        while taken.is_none() {
            mailboxes.take_misses(0, |miss| panic!("{miss:?} is another loop's"));
            mailboxes.take_misses(1, |miss| taken = Some(miss));
        }
        taken.expect("a request")
    }

    #[test]
    fn a_sleeping_loop_is_woken_and_a_dead_daemon_ends_the_wait() {
        let owned = OwnedArea::create().expect("created");
        let (mailboxes, (near, mut far)) =
            (owned.area.mailboxes(), UnixStream::pair().expect("a pair"));
        assert!(mailboxes.prepare_sleep(1));
        std::thread::scope(|scope| {
            let process = scope.spawn(|| [1, 2, 3].map(|block| ask(&owned, &near, block)));
            far.read_exact(&mut [0; 8]).expect("the bell");
            assert!(!mailboxes.prepare_sleep(1), "a request waits");
            mailboxes.set_awake(1);
            answer(mailboxes, &next_miss(mailboxes), 7);
            mailboxes.decline(&next_miss(mailboxes));
            assert_eq!(next_miss(mailboxes).block, 3);
            drop(far);
            assert_eq!(
                process.join().expect("no panic"),
                [Ok(Some(7)), Ok(None), Err(libc::EPIPE)]
            );
        });
    }

    #[test]
    fn a_late_answer_does_not_reach_the_next_request() {
        let owned = OwnedArea::create().expect("created");
        let (mailboxes, (near, _far)) =
            (owned.area.mailboxes(), UnixStream::pair().expect("a pair"));
        std::thread::scope(|scope| {
            let process = scope.spawn(|| [5, 5].map(|block| ask(&owned, &near, block)));
            let late = next_miss(mailboxes);
            mailboxes.reset(late.mailbox);
            let current = next_miss(mailboxes);
            answer(mailboxes, &late, 1);
            answer(mailboxes, &current, 2);
            assert_eq!(process.join().expect("no panic"), [Ok(None), Ok(Some(2))]);
        });
    }
}
