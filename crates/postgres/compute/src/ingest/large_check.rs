//! Checks a large record page by page as PostgreSQL writes it, without keeping its bytes (D171). Pure.

use pgwal::WalError;
use pgwal::error::{PageProblem, RecordProblem};
use pgwal::large::LargeRecord;
use pgwal::layout::{page_header_size, page_of, record as header};
use pgwal::page::PageHeader;
use types::Lsn;

/// What a page has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The record goes on after it.
    Continues,
    /// The record ends on it, and its checksum is right.
    Whole,
    /// PostgreSQL has crashed and lost the rest of the record. The page begins afresh.
    Abandoned,
}

/// A check under way. It is `Copy`, so that a page which may still change can be tried on a copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Check {
    pub(super) record: LargeRecord,
    /// The next byte to check: the record's start, or a page's.
    pub(super) at: Lsn,
    header: [u8; header::SIZE],
    segment_size: u32,
    /// Of the bytes between the header and `at`.
    checksum: u32,
}

impl Check {
    pub(super) fn new(record: LargeRecord, header: [u8; header::SIZE], segment_size: u32) -> Check {
        Check { record, at: record.start, header, segment_size, checksum: 0 }
    }

    /// Takes the WAL from `at` to the end of its page.
    pub(super) fn page(&mut self, bytes: &[u8]) -> Result<Finding, WalError> {
        let LargeRecord { start, length, .. } = self.record;
        let (offset, mut payload) = (self.record.offset_of(self.at), bytes);
        let left = length as usize - offset;
        if self.at == page_of(self.at) {
            let size = page_header_size(self.at, self.segment_size).min(bytes.len());
            let found = PageHeader::decode(&bytes[..size]);
            let wrong = |problem| Err(WalError::Page { at: self.at, record: start, problem });
            if found.address != self.at {
                return wrong(PageProblem::Address(found.address));
            }
            if found.abandons() {
                return Ok(Finding::Abandoned);
            }
            if !found.continues() || found.remaining as usize != left {
                return wrong(PageProblem::Remaining {
                    found: found.remaining,
                    expected: left as u32,
                });
            }
            payload = &bytes[size..];
        }
        let payload = &payload[..payload.len().min(left)];
        let after_header = payload.get(header::SIZE.saturating_sub(offset)..).unwrap_or_default();
        self.checksum = crc32c::crc32c_append(self.checksum, after_header);
        self.at = self.at.plus(bytes.len() as u64);
        if payload.len() < left {
            return Ok(Finding::Continues);
        }
        let (covered, stored) = self.header.split_at(header::CRC);
        let stored = stored.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
        let computed = crc32c::crc32c_append(self.checksum, covered);
        if computed != stored {
            let problem = RecordProblem::Checksum { computed, stored };
            return Err(WalError::Record { start, length, problem });
        }
        Ok(Finding::Whole)
    }
}
