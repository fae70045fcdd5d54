//! CRC32C with a fast path for short inputs: headers, and payloads of a few hundred bytes.
//!
//! The `crc32c` crate is tuned for long inputs, which it processes as three interleaved streams.
//! It spends about a hundred instructions on a header where four suffice, and recovery of a WAL
//! with small entries mostly checksums headers.

/// Input length in bytes from which the `crc32c` crate interleaves.
const LONG: usize = 768;

/// CRC32C of `data`.
pub(crate) fn crc32c(data: &[u8]) -> u32 {
    crc32c_append(0, data)
}

/// Extends the checksum `crc` over `data`.
pub(crate) fn crc32c_append(crc: u32, data: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if data.len() < LONG && std::arch::is_x86_feature_detected!("sse4.2") {
        // SAFETY: SSE 4.2 was just detected.
        return unsafe { short(crc, data) };
    }
    crc32c::crc32c_append(crc, data)
}

/// # Safety
/// The CPU must support SSE 4.2.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
#[allow(unused_unsafe, reason = "the intrinsics are unsafe in Rust 1.85, safe in newer versions")]
unsafe fn short(crc: u32, data: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u64};
    let words = data.chunks_exact(8);
    let rest = words.remainder();
    let word = |bytes: &[u8]| bytes.try_into().map_or(0, u64::from_le_bytes);
    // SAFETY: the caller guarantees SSE 4.2.
    unsafe {
        let crc = words.fold(u64::from(!crc), |crc, bytes| _mm_crc32_u64(crc, word(bytes)));
        !rest.iter().fold(crc as u32, |crc, &byte| _mm_crc32_u8(crc, byte))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_data_have_the_same_checksum_as_everywhere() {
        assert_eq!(crc32c(b"123456789"), 0xE306_9283, "the check value of the algorithm");
        let data: Vec<u8> = (0..2 * LONG as u32).map(|i| ((i * i) >> 3) as u8).collect();
        for from in 0..9 {
            for to in from..data.len() {
                let (some, before) = (&data[from..to], (to as u32).wrapping_mul(0x9E37_79B9));
                assert_eq!(crc32c_append(before, some), crc32c::crc32c_append(before, some));
            }
        }
    }
}
