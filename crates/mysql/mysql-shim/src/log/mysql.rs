//! MySQL's log, which also says which page writes must be shipped (`innodb` I6, I7).

use innodb::log::PageId;
use innodb::mysql::Unlogged;
use innodb::mysql::log::{Position, Tail};
use mysql_seam::images::MysqlEvent;
use mysql_seam::{Event, Setup};

use super::capture::Capture;
use crate::stream::Stream;
use crate::support::{Outcome, fatal};

pub struct Log {
    tail: Tail,
    unlogged: Unlogged,
}

impl Log {
    pub fn new(setup: &Setup) -> Log {
        Log { tail: Tail::new(Position(setup.next_lsn)), unlogged: Unlogged::default() }
    }
}

impl Capture for Log {
    unsafe fn write(&mut self, stream: &Stream, buffer: *mut u8, length: usize, offset: u64) {
        // SAFETY: the caller's promise. The server writes only blocks that no thread is filling.
        let accepted =
            self.tail.accept(offset, unsafe { std::slice::from_raw_parts(buffer, length) });
        let accepted =
            accepted.and_then(|accepted| self.unlogged.observe(&accepted.bytes).map(|()| accepted));
        let accepted = accepted.unwrap_or_else(|error| fatal(&error.to_string()));
        if !accepted.bytes.is_empty() {
            stream.sender().send(Event::Redo(accepted.start.0, &accepted.bytes));
        }
        if let Some(Position(at)) = accepted.checkpoint {
            stream.sender().send_for_mysql(MysqlEvent::Checkpoint(at));
        }
    }

    fn new_space(&mut self, _path: &[u8]) -> Outcome<Option<u32>> {
        Ok(None)
    }

    fn forget(&mut self, space: u32) {
        self.unlogged.forget(space);
    }

    fn needs_image(&mut self, id: PageId, written: &[u8]) -> bool {
        self.unlogged.needs_image(id, written)
    }
}
