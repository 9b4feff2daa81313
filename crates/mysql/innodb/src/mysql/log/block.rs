//! The blocks of a log file. Each ends with the CRC-32C of its other bytes.
//!
//! ```text
//! file         header  checkpoint  unused  checkpoint  data blocks ...
//! header       0 format   4 id of the log   8 first LSN   16 creator   48 flags
//! checkpoint   8 LSN
//! data block   0 number   4 bytes in use   6 start of its first mini-transaction   8 epoch   12 data
//! ```
//!
//! A data block's number and epoch give its LSN, so it can be read without knowing its file.

/// The size of every block.
pub const BLOCK_BYTES: usize = 512;
/// The data blocks of a file begin at this offset.
pub const FILE_HEADER_BYTES: u64 = 2048;
pub(super) const DATA_AT: usize = 12;
pub(super) const CHECKSUM_AT: usize = BLOCK_BYTES - 4;
pub(super) const DATA_BYTES: usize = CHECKSUM_AT - DATA_AT;
/// Offsets in a file.
pub(super) const CHECKPOINTS_AT: [usize; 2] = [512, 1536];
/// The offset in a header or a checkpoint.
pub(super) const LSN_AT: usize = 8;
/// The format of MySQL 8.0.30 and later.
pub(super) const FORMAT: u32 = 6;
/// Numbers and epochs count from one.
const BLOCKS_PER_EPOCH: u64 = 1 << 30;

pub(super) type Block = [u8; BLOCK_BYTES];

/// A place in the log, as the count of data bytes before it. An LSN also counts the blocks' headers and checksums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(pub u64);

impl Position {
    /// The position of an LSN, or the next one if the LSN is not in a block's data.
    #[must_use]
    pub fn of_lsn(lsn: u64) -> Position {
        let (block, within) = (lsn / BLOCK_BYTES as u64, lsn as usize % BLOCK_BYTES);
        Position::of_block(block).plus(within.clamp(DATA_AT, CHECKSUM_AT) - DATA_AT)
    }

    pub(super) fn of_block(block: u64) -> Position {
        Position(block.wrapping_mul(DATA_BYTES as u64))
    }

    /// Its LSN.
    #[must_use]
    pub fn lsn(self) -> u64 {
        self.block().wrapping_mul(BLOCK_BYTES as u64) + (DATA_AT + self.within_block()) as u64
    }

    /// The position so many bytes later.
    #[must_use]
    pub fn plus(self, bytes: usize) -> Position {
        Position(self.0.wrapping_add(bytes as u64))
    }

    pub(super) fn block(self) -> u64 {
        self.0 / DATA_BYTES as u64
    }

    pub(super) fn within_block(self) -> usize {
        (self.0 % DATA_BYTES as u64) as usize
    }
}

/// A big-endian number of `N` bytes.
pub(super) fn field<const N: usize>(block: &Block, at: usize) -> u64 {
    block[at..at + N].iter().fold(0, |value, byte| value << 8 | u64::from(*byte))
}

/// A block that begins with these bytes.
pub(super) fn sealed(content: &[u8]) -> Block {
    let mut block = [0; BLOCK_BYTES];
    block[..content.len()].copy_from_slice(content);
    let checksum = crc32c::crc32c(&block[..CHECKSUM_AT]);
    block[CHECKSUM_AT..].copy_from_slice(&checksum.to_be_bytes());
    block
}

pub(super) fn is_sealed(block: &Block) -> bool {
    u64::from(crc32c::crc32c(&block[..CHECKSUM_AT])) == field::<4>(block, CHECKSUM_AT)
}

/// The content of a data block.
pub(super) struct DataBlock<'a> {
    /// Its LSN, divided by the size of a block.
    pub index: u64,
    pub data: &'a [u8],
}

impl<'a> DataBlock<'a> {
    /// `None` if it is damaged or encrypted.
    pub fn decode(block: &'a Block) -> Option<DataBlock<'a>> {
        let (number, epoch) = (field::<4>(block, 0), field::<4>(block, 8));
        let index = epoch.checked_sub(1)? * BLOCKS_PER_EPOCH + number.checked_sub(1)?;
        let data = match field::<2>(block, 4) as usize {
            BLOCK_BYTES => &block[DATA_AT..CHECKSUM_AT],
            used => block[..CHECKSUM_AT - 1].get(DATA_AT..used)?,
        };
        is_sealed(block).then_some(DataBlock { index, data })
    }

    /// `first_mtr` is the offset in the data at which a mini-transaction begins, if one does.
    pub fn encode(&self, first_mtr: Option<usize>) -> Block {
        let [number, epoch] = [self.index % BLOCKS_PER_EPOCH, self.index / BLOCKS_PER_EPOCH]
            .map(|count| (count as u32 + 1).to_be_bytes());
        let is_full = self.data.len() == DATA_BYTES;
        let used = if is_full { BLOCK_BYTES } else { DATA_AT + self.data.len() };
        let [used, first_mtr] = [used, first_mtr.map_or(0, |at| DATA_AT + at)]
            .map(|offset| (offset as u16).to_be_bytes());
        sealed(&[&number[..], &used, &first_mtr, &epoch, self.data].concat())
    }
}
