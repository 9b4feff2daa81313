//! Data checksums (`storage/checksum_impl.h`), the same in every supported version.
//!
//! PostgreSQL computes a page's checksum when it writes the page, and no record contains it. A page built from
//! records therefore needs [`set`] before a server with checksums reads it.

use crate::layout::BLOCK_SIZE;

/// Offset of `pd_checksum`.
const CHECKSUM_AT: usize = 8;
/// Offset of `pd_upper`, which is zero in an uninitialized page.
const UPPER_AT: usize = 14;
const FNV_PRIME: u32 = 16_777_619;
const LANES: usize = 32;
const ROW: usize = 4 * LANES;

#[rustfmt::skip]
const SEEDS: [u32; LANES] = [
    0x5B1F_36E9, 0xB852_5960, 0x02AB_50AA, 0x1DE6_6D2A, 0x79FF_467A, 0x9BB9_F8A3, 0x217E_7CD2, 0x83E1_3D2C,
    0xF8D4_474F, 0xE39E_B970, 0x42C6_AE16, 0x9932_16FA, 0x7B09_3B5D, 0x98DA_FF3C, 0xF718_902A, 0x0B1C_9CDB,
    0xE58F_764B, 0x1876_36BC, 0x5D7B_3BB1, 0xE73D_E7DE, 0x92BE_C979, 0xCCA6_C0B2, 0x304A_0979, 0x85AA_43D4,
    0x7831_25BB, 0x6CA8_EAA2, 0xE407_EAC6, 0x4B5C_FC3E, 0x9FBF_8C76, 0x15CA_20BE, 0xF2CA_9FD3, 0x959B_D756,
];

/// Stores the checksum in a page; `block` is its number in its fork. An uninitialized page has no checksum and is
/// left alone, as is anything that is not 8192 bytes long.
pub fn set(page: &mut [u8], block: u32) {
    if let Some(checksum) = compute(page, block) {
        page[CHECKSUM_AT..CHECKSUM_AT + 2].copy_from_slice(&checksum.to_le_bytes());
    }
}

/// Whether a server with checksums accepts the page: its checksum is right, or it is all zeros.
#[must_use]
pub fn verify(page: &[u8], block: u32) -> bool {
    match compute(page, block) {
        Some(checksum) => page[CHECKSUM_AT..CHECKSUM_AT + 2] == checksum.to_le_bytes(),
        None => page == [0; BLOCK_SIZE],
    }
}

fn compute(page: &[u8], block: u32) -> Option<u16> {
    if page.len() != BLOCK_SIZE || page[UPPER_AT..UPPER_AT + 2] == [0, 0] {
        return None;
    }
    let (first, rest) = page.as_chunks::<ROW>().0.split_first()?;
    let mut first = *first;
    first[CHECKSUM_AT..CHECKSUM_AT + 2].fill(0);
    let mut sums = SEEDS;
    mix(&mut sums, &first);
    for row in rest.iter().chain(&[[0; ROW]; 2]) {
        mix(&mut sums, row);
    }
    let folded = sums.iter().fold(block, |all, sum| all ^ sum);
    Some((folded % 65535 + 1) as u16)
}

#[inline]
fn mix(sums: &mut [u32; LANES], row: &[u8; ROW]) {
    for (sum, word) in sums.iter_mut().zip(row.as_chunks().0) {
        let mixed = *sum ^ u32::from_le_bytes(*word);
        *sum = mixed.wrapping_mul(FNV_PRIME) ^ (mixed >> 17);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are from the regression test of PostgreSQL's `pageinspect` extension.
    #[test]
    fn checksums_are_those_of_postgres() {
        let patterns: [&[u8]; 3] = [&[0x01], &[0x04], &[0xab, 0xcd]];
        let sums = |block| {
            patterns.map(|bytes| {
                compute(&bytes.repeat(BLOCK_SIZE / bytes.len()), block).map(u16::cast_signed)
            })
        };
        assert_eq!(sums(0), [1175, 28338, -30781].map(Some));
        assert_eq!(sums(50), [1225, 28352, -30795].map(Some));
    }

    #[test]
    fn only_initialized_pages_get_a_checksum() {
        let mut page = vec![0; BLOCK_SIZE];
        set(&mut page, 7);
        assert!(page == [0; BLOCK_SIZE] && verify(&page, 7));
        page[UPPER_AT] = 1;
        set(&mut page, 7);
        assert!(verify(&page, 7) && !verify(&page, 8) && !verify(&page[1..], 7));
    }
}
