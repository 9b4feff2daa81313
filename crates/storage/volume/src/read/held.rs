//! The pages that store log holds, read from the storage nodes. [`protocol::holds::Scan`] turns them into holds,
//! held records and attachments.

use anyhow::bail;
use protocol::holds::{Scan, Scanned};
use types::PageKey;
use wire::Message;

use crate::read::scan::{NodeReader, ReadAt, SCAN_BYTES};

/// Reads the group that stores holds ([`protocol::holds::GROUP`]).
#[derive(Debug)]
pub struct HeldPages<'a, F> {
    nodes: &'a mut NodeReader,
    at: F,
}

impl<'a, F: FnMut() -> ReadAt> HeldPages<'a, F> {
    /// `at` is called before each request. Held records never change, so a long read may follow the durable point
    /// and need not hold back the low-water mark.
    pub fn new(nodes: &'a mut NodeReader, at: F) -> Self {
        HeldPages { nodes, at }
    }
}

impl<F: FnMut() -> ReadAt> Scan for HeldPages<'_, F> {
    type Error = anyhow::Error;

    fn scan(&mut self, from: PageKey, to: PageKey) -> anyhow::Result<Scanned> {
        let ReadAt { segment, read_point, complete_to, readers } = (self.at)();
        let bytes_max = SCAN_BYTES;
        let message = Message::Scan { segment, read_point, complete_to, from, to, bytes_max };
        match self.nodes.ask(&readers, &message)? {
            Message::Entries { entries, next } => Ok((entries, next)),
            _ => bail!("unexpected reply to a scan"),
        }
    }
}
