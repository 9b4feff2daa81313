//! Shared memory in which one process asks for single pages and gets them, while it misses often (rule H17).
//!
//! ```text
//!          driver, before a reply          process
//!  CLOSED ───────────────────────► OPEN ───────────► ASKED
//!         ◄───────────────────────      ◄───────────
//!          driver, when idle;            driver, with the answer
//!          process, before it uses the socket
//! ```
//!
//! The driver listens here unless it is closed, and on the connection's socket otherwise. The contents are the
//! driver's while the state is ASKED, and the process's otherwise.

use std::cell::UnsafeCell;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use crate::sys::{self, Mapping};
use crate::{BLOCK_BYTES, Request, descriptor};

/// In a reply, in place of an errno: the page comes next.
pub const PAGE_FOLLOWS: i32 = -1;
/// Likewise: a mailbox's descriptor comes next, and then the real reply.
pub const FOLLOWS: i32 = -2;

const CLOSED: u32 = 0;
const OPEN: u32 = 1;
const ASKED: u32 = 2;
/// After so long, a driver without requests closes the mailbox, and a process without an answer checks the socket.
const WAIT_MILLISECONDS: u32 = 20;

#[repr(C)]
struct Contents {
    errno: i32,
    request: [u8; Request::SIZE],
    page: [u8; BLOCK_BYTES as usize],
}

#[repr(C)]
struct Shared {
    state: AtomicU32,
    contents: UnsafeCell<Contents>,
}

/// One side's mapping of a mailbox. It belongs to one connection, and ends with it.
#[derive(Debug)]
pub struct Mailbox(Mapping);

impl Mailbox {
    /// Creates a closed mailbox, and lends its descriptor to `send`.
    ///
    /// # Errors
    /// The errno.
    pub fn create(send: impl FnOnce(i32) -> Result<(), i32>) -> Result<Mailbox, i32> {
        // SAFETY: the name is terminated.
        let fd = unsafe { libc::memfd_create(c"sixfold-mailbox".as_ptr(), libc::MFD_CLOEXEC) };
        sys::check(fd.into())?;
        let mailbox = sys::allocate(fd, size_of::<Shared>() as u64)
            .and_then(|()| Mailbox::map(fd))
            .and_then(|mailbox| send(fd).map(|()| mailbox));
        sys::close(fd);
        mailbox
    }

    /// Maps the mailbox whose descriptor comes next on the socket.
    ///
    /// # Errors
    /// The errno.
    pub(crate) fn receive(socket: i32) -> Result<Mailbox, i32> {
        let fd = descriptor::receive(socket)?;
        let mailbox = Mailbox::map(fd);
        sys::close(fd);
        mailbox
    }

    fn map(fd: i32) -> Result<Mailbox, i32> {
        if sys::file_bytes(fd)? != size_of::<Shared>() as u64 {
            return Err(libc::EPROTO);
        }
        Mapping::shared(fd, size_of::<Shared>()).map(Mailbox)
    }

    /// Gives up the value but not the mapping.
    #[must_use]
    pub fn into_raw(self) -> *mut u8 {
        std::mem::ManuallyDrop::new(self).0.start().as_ptr()
    }

    /// The inverse of [`Mailbox::into_raw`]; `None` for null.
    ///
    /// # Safety
    /// Each result of `into_raw` is passed at most once.
    #[must_use]
    pub unsafe fn from_raw(start: *mut u8) -> Option<Mailbox> {
        // SAFETY: the caller's promise.
        Some(Mailbox(unsafe { Mapping::from_parts(NonNull::new(start)?, size_of::<Shared>()) }))
    }

    fn shared(&self) -> &Shared {
        // SAFETY: the mapping is aligned and long enough, and any bytes are a valid `Shared`.
        unsafe { self.0.start().cast().as_ref() }
    }

    fn change(&self, from: u32, to: u32) -> bool {
        let state = &self.shared().state;
        let is_changed = state.compare_exchange(from, to, SeqCst, SeqCst).is_ok();
        if is_changed {
            sys::futex_wake_all(state);
        }
        is_changed
    }

    /// Asks for a page, and returns the errno of the reply; `None` if the socket must be used.
    ///
    /// # Errors
    /// EPIPE when the driver has gone. The mailbox is of no use then.
    pub(crate) fn ask(
        &mut self,
        socket: i32,
        request: &[u8; Request::SIZE],
        page: &mut [u8],
    ) -> Result<Option<i32>, i32> {
        let Shared { state, contents } = self.shared();
        if state.load(SeqCst) != OPEN {
            return Ok(None);
        }
        // SAFETY: the state is not ASKED, and only this side makes it so.
        unsafe { (*contents.get()).request = *request };
        if !self.change(OPEN, ASKED) {
            return Ok(None);
        }
        while state.load(SeqCst) == ASKED {
            sys::futex_wait(state, ASKED, WAIT_MILLISECONDS);
            // The driver sends nothing unasked, so this is the end of the connection.
            if state.load(SeqCst) == ASKED && descriptor::is_readable(socket, 0) {
                return Err(libc::EPIPE);
            }
        }
        // SAFETY: as above.
        let contents = unsafe { &*contents.get() };
        if contents.errno == PAGE_FOLLOWS {
            page.get_mut(..contents.page.len())
                .ok_or(libc::EINVAL)?
                .copy_from_slice(&contents.page);
        }
        Ok(Some(contents.errno))
    }

    /// Sends the driver back to the socket.
    pub fn close(&mut self) {
        self.change(OPEN, CLOSED);
    }

    /// The driver will listen here next. Called while the process waits for a reply on the socket.
    pub fn open(&mut self) {
        self.shared().state.store(OPEN, SeqCst);
    }

    /// Waits a short while for a request; `None` once the mailbox is closed.
    pub fn next_request(&mut self) -> Option<[u8; Request::SIZE]> {
        let Shared { state, contents } = self.shared();
        if state.load(SeqCst) == OPEN {
            sys::futex_wait(state, OPEN, WAIT_MILLISECONDS);
        }
        let is_asked = state.compare_exchange(OPEN, CLOSED, SeqCst, SeqCst) == Err(ASKED);
        // SAFETY: the state is ASKED, and only this side ends that.
        is_asked.then(|| unsafe { (*contents.get()).request })
    }

    /// Answers the request; false if there is none, because it came by the socket. `page` is empty or a whole block.
    pub fn answer(&mut self, errno: i32, page: &[u8]) -> bool {
        let Shared { state, contents } = self.shared();
        if state.load(SeqCst) != ASKED {
            return false;
        }
        // SAFETY: as in `next_request`.
        let contents = unsafe { &mut *contents.get() };
        contents.errno = errno;
        if !page.is_empty() {
            contents.page.copy_from_slice(page);
        }
        self.change(ASKED, OPEN)
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn either_side_closes_it_and_a_dead_driver_ends_the_wait() {
        let (near, far) = UnixStream::pair().expect("a pair");
        let mut driver = Mailbox::create(|fd| descriptor::send(far.as_raw_fd(), fd)).expect("sent");
        let mut process = Mailbox::receive(near.as_raw_fd()).expect("received");
        let ask =
            |process: &mut Mailbox| process.ask(near.as_raw_fd(), &[7; Request::SIZE], &mut []);
        assert_eq!(ask(&mut process), Ok(None));
        driver.open();
        assert_eq!(driver.next_request(), None);
        assert_eq!(ask(&mut process), Ok(None));
        driver.open();
        process.close();
        assert_eq!(ask(&mut process), Ok(None));
        assert!(!driver.answer(0, &[]));
        driver.open();
        drop(far);
        assert_eq!(ask(&mut process), Err(libc::EPIPE));
        assert_eq!(driver.next_request(), Some([7; Request::SIZE]));
    }
}
