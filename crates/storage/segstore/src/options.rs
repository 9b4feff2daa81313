//! Sizes that the operator or a test may set. Values only; components are passed beside them.

/// The memory budget of a node by default.
pub const MEMORY_BYTES_DEFAULT: u64 = 400 << 20;
/// The smallest memory budget.
pub const MEMORY_BYTES_MIN: u64 = 256 << 20;
/// The part of the budget that is not for the flush backlog: a writer's lead over the durable point,
/// socket buffers, a merge's buffers and the process itself.
const MEMORY_BYTES_FIXED: u64 = 176 << 20;
/// Appends wait when the backlog is this many times `flush_total_bytes`.
pub(crate) const BACKLOG_TOTALS: u64 = 4;

fn flush_total_bytes(memory_bytes: u64) -> u64 {
    (memory_bytes.max(MEMORY_BYTES_MIN) - MEMORY_BYTES_FIXED) / BACKLOG_TOTALS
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
