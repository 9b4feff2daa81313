//! What the library learns from either server's log.

use innodb::log::PageId;

use crate::stream::Stream;
use crate::support::Outcome;

pub trait Capture: Send {
    /// Ships the new mini-transactions in a write.
    ///
    /// # Safety
    /// `buffer` points to `length` bytes of the server's log buffer, and this is the thread that writes the log.
    unsafe fn write(&mut self, stream: &Stream, buffer: *mut u8, length: usize, offset: u64);

    /// The id of the tablespace whose file the server is creating at this path. `None` if its first page will tell.
    fn new_space(&mut self, path: &[u8]) -> Outcome<Option<u32>>;

    /// A tablespace's file was deleted.
    fn forget(&mut self, _space: u32) {}

    /// Takes the write of a page, and returns whether storage cannot build that page from redo.
    fn needs_image(&mut self, _id: PageId, _written: &[u8]) -> bool {
        false
    }
}
