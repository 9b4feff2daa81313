//! MariaDB's log, which also announces every new tablespace.

use std::collections::HashMap;

use innodb::log::{FileChange, Mtrs, Record, Records, Ring, Tail};
use mysql_seam::{Event, Setup};

use super::capture::Capture;
use crate::stream::Stream;
use crate::support::{Outcome, fatal};

pub struct Log {
    tail: Tail,
    /// The address after the previous write's last byte.
    previous_end: usize,
    /// Tablespaces whose files the server is about to create, by path as logged.
    announced: HashMap<Vec<u8>, u32>,
}

impl Log {
    pub fn new(setup: &Setup) -> Log {
        let ring = Ring { first_lsn: setup.first_lsn, file_bytes: setup.log_bytes };
        Log { tail: Tail::new(ring, setup.next_lsn), previous_end: 0, announced: HashMap::new() }
    }
}

impl Capture for Log {
    /// Also zeroes them in the server's buffer (`innodb` I2).
    unsafe fn write(&mut self, stream: &Stream, buffer: *mut u8, length: usize, offset: u64) {
        let mut copy = Vec::<u8>::with_capacity(length);
        // SAFETY: both ranges are valid. Other threads may be appending, as they would while the kernel copied;
        // only the copy is read, and checksums reject what is half written.
        unsafe {
            std::ptr::copy_nonoverlapping(buffer, copy.as_mut_ptr(), length);
            copy.set_len(length);
        }
        let accepted = self.tail.accept(offset, &copy);
        let accepted = accepted.unwrap_or_else(|error| fatal(&error.to_string()));
        if accepted.clear_previous > 0 && buffer.addr() != self.previous_end {
            fatal("a write around the end of InnoDB's log comes from two buffers");
        }
        if offset >= innodb::log::RING_START {
            self.previous_end = buffer.addr() + length;
        }
        // SAFETY: the range lies in this write and the adjacent previous one. It holds only complete
        // mini-transactions, which no thread writes any more.
        unsafe {
            let start = buffer.sub(accepted.clear_previous);
            start.write_bytes(0, accepted.clear_previous + accepted.clear);
        }
        if accepted.bytes.is_empty() {
            return;
        }
        for mtr in Mtrs::new(&accepted.bytes) {
            if let Some(Ok(Record::File(space, FileChange::Create(path)))) =
                Records::new(mtr.records).next()
            {
                self.announced.insert(path.to_vec(), space);
            }
        }
        stream.sender().send(Event::Redo(accepted.start_lsn, &accepted.bytes));
    }

    /// Only a tablespace that the log has announced may be created.
    fn new_space(&mut self, path: &[u8]) -> Outcome<Option<u32>> {
        self.announced.remove(path).ok_or(libc::EPERM).map(Some)
    }
}
