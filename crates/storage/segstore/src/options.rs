//! Sizes that the operator or a test may set. Values only; components are passed beside them.

/// The memory budget of a node by default.
pub const MEMORY_BYTES_DEFAULT: u64 = 400 << 20;
/// The smallest memory budget.
pub const MEMORY_BYTES_MIN: u64 = 256 << 20;
/// The fixed shares of the budget (`node` N27): the process itself, the archivers, and the buffers of connections,
/// reads, gossip, regions and compaction.
const MEMORY_BYTES_FIXED: u64 = (40 + 64 + 56) << 20;
/// One part in so many of the budget is for the indexes of page files, and for what the allocator keeps.
const SHARE_SPARE: u64 = 8;
/// The rest is for unflushed log, and is this many times `flush_total_bytes`.
const BACKLOG_TOTALS: u64 = 4;

fn flush_total_bytes(memory_bytes: u64) -> u64 {
    let bytes = memory_bytes.max(MEMORY_BYTES_MIN);
    (bytes - bytes / SHARE_SPARE - MEMORY_BYTES_FIXED) / BACKLOG_TOTALS
}

/// Sizes of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Bytes of one hot log file.
    pub log_file_bytes: u64,
    /// Hot log kept beyond what is flushed, bytes, so that peers that were away catch up from it.
    pub log_retain_bytes: u64,
    /// A segment's unflushed bytes at which its parts move to a page file.
    pub flush_bytes: u64,
    /// Unflushed bytes of all segments together at which the largest is flushed.
    pub flush_total_bytes: u64,
    /// Parts on a page above which a chain is folded into an image.
    pub fold_parts: usize,
    /// Bytes of one block of a page file, about.
    pub block_bytes: usize,
    /// Bytes of a base file at least, about; of a large segment they are a sixteenth of it.
    pub base_bytes_min: u64,
    /// Bytes that one unit of background merging reads, about.
    pub merge_step_bytes: u64,
    /// Bytes that copies from peers must leave free. Zero also turns off the reserve that lets a full
    /// disk free its log.
    pub reserve_bytes: u64,
}

impl Options {
    /// Sizes the flush backlog so that the node stays within this much memory.
    pub fn set_memory(&mut self, bytes: u64) {
        self.flush_total_bytes = flush_total_bytes(bytes);
    }

    /// The memory budget that these sizes need; the inverse of [`Options::set_memory`].
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let shared = self.backlog_bytes_max().saturating_add(MEMORY_BYTES_FIXED);
        shared.saturating_add(shared / (SHARE_SPARE - 1))
    }

    /// The share of unflushed log. Lazy restores borrow up to half of it.
    pub(crate) fn backlog_bytes_max(&self) -> u64 {
        self.flush_total_bytes.saturating_mul(BACKLOG_TOTALS)
    }

    /// The share of the page files' indexes: most of the spare one.
    pub(crate) fn index_bytes_max(&self) -> u64 {
        self.memory_bytes() / 10
    }

    /// Bytes of backup objects that are cached for reads.
    pub(crate) fn image_cache_bytes(&self) -> u64 {
        self.backlog_bytes_max() / 8 * 3
    }

    /// Bytes of backup objects that are downloaded into one file, about.
    pub(crate) fn download_bytes(&self) -> u64 {
        self.flush_bytes.min(self.backlog_bytes_max() / 8)
    }
}

impl Default for Options {
    fn default() -> Options {
        Options {
            log_file_bytes: 8 << 20,
            log_retain_bytes: 128 << 20,
            flush_bytes: 48 << 20,
            flush_total_bytes: flush_total_bytes(MEMORY_BYTES_DEFAULT),
            fold_parts: 16,
            block_bytes: 16 << 10,
            base_bytes_min: 4 << 20,
            merge_step_bytes: 4 << 20,
            reserve_bytes: 256 << 20,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_add_up_to_the_budget_and_leave_room_for_a_writers_lead() {
        for bytes in [MEMORY_BYTES_MIN, MEMORY_BYTES_DEFAULT, 64 << 30] {
            let mut options = Options::default();
            options.set_memory(bytes);
            assert_eq!(options.memory_bytes(), bytes);
            // A slot holds a second copy of the log.
            assert!(2 * types::WRITER_LEAD_BYTES_MAX <= options.backlog_bytes_max() / 2);
        }
    }
}
