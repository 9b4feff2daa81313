//! A log that lets a server start on pages that need no redo (rule I8).

use super::block::{
    BLOCK_BYTES, DATA_BYTES, DataBlock, FILE_HEADER_BYTES, FORMAT, Position, sealed,
};
use super::record::Mtrs;

/// The server warns unless the name begins like its own.
const CREATOR: &[u8] = b"MySQL log by Sixfold";
/// The files of one log have the same id, which is not zero.
const LOG_ID: u32 = 6;
/// The server accepts no lower LSN.
const LSN_MIN: u64 = 16 * BLOCK_BYTES as u64;
/// The server's files are multiples of a page, and have at least four.
const FILE_BYTES_STEP: u64 = 64 << 10;

/// One file with a checkpoint, and after it only the tables' counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FreshLog {
    /// The start of the file; the rest is zeros.
    pub bytes: Vec<u8>,
    /// The size of the file. The server begins another when it is full.
    pub file_bytes: u64,
    /// Where the server's first mini-transaction will begin.
    pub next: Position,
}

impl FreshLog {
    /// The file's path in the data directory.
    pub const PATH: &'static str = "#innodb_redo/#ib_redo1";

    /// A log for pages whose LSNs are at most `lsn`. `counters` are whole mini-transactions.
    #[must_use]
    pub fn new(lsn: u64, counters: &[u8]) -> FreshLog {
        let first_block = lsn.max(LSN_MIN) / BLOCK_BYTES as u64 + 1;
        let start = Position::of_block(first_block);
        let first_lsn = (first_block * BLOCK_BYTES as u64).to_be_bytes();
        let header = [&FORMAT.to_be_bytes()[..], &LOG_ID.to_be_bytes(), &first_lsn, CREATOR];
        let checkpoint = sealed(&[[0; 8], start.lsn().to_be_bytes()].concat());
        let mut bytes =
            [sealed(&header.concat()), checkpoint, [0; BLOCK_BYTES], checkpoint].concat();
        debug_assert_eq!(bytes.len() as u64, FILE_HEADER_BYTES);

        let next = start.plus(counters.len());
        let ends = Mtrs::new(start, counters).map_while(Result::ok).map(|mtr| mtr.end);
        let mut starts = std::iter::once(start).chain(ends).peekable();
        for (index, at) in (first_block..=next.block()).zip((0..).step_by(DATA_BYTES)) {
            let data = &counters[at..counters.len().min(at + DATA_BYTES)];
            let within = std::iter::from_fn(|| starts.next_if(|start| start.block() == index));
            bytes
                .extend(DataBlock { index, data }.encode(within.map(Position::within_block).min()));
        }
        let file_bytes = (bytes.len() as u64).next_multiple_of(FILE_BYTES_STEP) + FILE_BYTES_STEP;
        FreshLog { bytes, file_bytes, next }
    }
}
