//! CRC-32C of a record. Most are shorter than the `crc32c` crate needs to get going, so those take a plain loop.

/// From this length on, the crate's three interleaved streams are faster.
#[cfg(target_arch = "x86_64")]
const INTERLEAVED_BYTES_MIN: usize = 1024;

/// The checksum of `body` followed by `header`.
#[inline]
pub(crate) fn of_record(body: &[u8], header: &[u8; 20]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if body.len() < INTERLEAVED_BYTES_MIN && std::arch::is_x86_feature_detected!("sse4.2") {
        // SAFETY: the processor has the instructions.
        return unsafe { with_sse42(body, header) };
    }
    crc32c::crc32c_append(crc32c::crc32c(body), header)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn with_sse42(body: &[u8], header: &[u8; 20]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64};

    let mut crc = u32::MAX;
    for bytes in [body, header] {
        let (words, rest) = bytes.as_chunks();
        let (half, rest) =
            rest.split_first_chunk().map_or((None, rest), |(half, rest)| (Some(half), rest));
        let mut wide = u64::from(crc);
        for word in words {
            wide = _mm_crc32_u64(wide, u64::from_le_bytes(*word));
        }
        crc = wide as u32;
        if let Some(half) = half {
            crc = _mm_crc32_u32(crc, u32::from_le_bytes(*half));
        }
        for byte in rest {
            crc = _mm_crc32_u8(crc, *byte);
        }
    }
    !crc
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_length_and_alignment_has_the_standard_checksum() {
        let bytes: Vec<u8> =
            (0..1_100_u32).map(|at| (at.wrapping_mul(0x9e37_79b1) >> 24) as u8).collect();
        let header = bytes.last_chunk().expect("long enough");
        for (from, length) in (0..8).flat_map(|from| (0..1_050).map(move |length| (from, length))) {
            let body = &bytes[from..from + length];
            assert_eq!(super::of_record(body, header), crc32c::crc32c(&[body, header].concat()));
        }
    }
}
