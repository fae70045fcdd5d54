//! CRC32C with a fast path for short inputs: headers, and payloads of a few hundred bytes.
//!
//! The `crc32c` crate is tuned for long inputs, which it processes as three interleaved streams.
//! It spends about a hundred instructions on a header where four suffice. Small WAL entries and
//! the frames of unpipelined requests are mostly headers.
//!
//! This crate is internal to `wal` and `net`.

/// Input length in bytes from which the `crc32c` crate interleaves.
#[cfg(any(target_arch = "x86_64", test))]
const LONG: usize = 768;

/// CRC32C of `data`.
#[inline]
#[must_use]
pub fn crc32c(data: &[u8]) -> u32 {
    crc32c_append(0, data)
}

/// Extends the checksum `crc` over `data`.
#[inline]
#[must_use]
pub fn crc32c_append(crc: u32, data: &[u8]) -> u32 {
    with_fastest(
        data.len(),
        #[inline(always)]
        |checksum| checksum.extend(crc, data),
    )
}

/// A way to compute checksums. Only [`with_fastest`] creates one.
#[derive(Clone, Copy, Debug)]
pub struct Checksum {
    /// The CPU supports SSE 4.2.
    #[cfg(target_arch = "x86_64")]
    uses_sse42: bool,
}

/// Calls `compute` with the fastest way to checksum inputs of up to `bytes` bytes. Its checksums
/// share one feature test, and those of a constant length become a few instructions.
#[inline(always)]
pub fn with_fastest<R>(bytes: usize, compute: impl FnOnce(Checksum) -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    if bytes < LONG && std::arch::is_x86_feature_detected!("sse4.2") {
        // SAFETY: SSE 4.2 was just detected.
        return unsafe { with_sse42(compute) };
    }
    let _ = bytes;
    compute(Checksum {
        #[cfg(target_arch = "x86_64")]
        uses_sse42: false,
    })
}

/// # Safety
/// The CPU must support SSE 4.2.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
unsafe fn with_sse42<R>(compute: impl FnOnce(Checksum) -> R) -> R {
    compute(Checksum { uses_sse42: true })
}

impl Checksum {
    /// Extends the checksum `crc` over `data`.
    #[inline(always)]
    #[must_use]
    pub fn extend(self, crc: u32, data: &[u8]) -> u32 {
        #[cfg(target_arch = "x86_64")]
        if self.uses_sse42 {
            // SAFETY: `uses_sse42` is set only after SSE 4.2 was detected.
            return !unsafe { extend_with_sse42(!crc, data) };
        }
        crc32c::crc32c_append(crc, data)
    }
}

/// # Safety
/// The CPU must support SSE 4.2.
#[cfg(target_arch = "x86_64")]
#[inline(always)]
unsafe fn extend_with_sse42(crc: u32, mut data: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64};
    let mut crc = u64::from(crc);
    // Each size unrolls to as many instructions as it has words.
    macro_rules! take {
        ($repeat:tt $bytes:literal) => {
            $repeat let Some((words, rest)) = data.split_first_chunk::<$bytes>() {
                for word in words.chunks_exact(8) {
                    let word = word.try_into().map_or(0, u64::from_le_bytes);
                    // SAFETY: the caller has detected SSE 4.2.
                    crc = unsafe { _mm_crc32_u64(crc, word) };
                }
                data = rest;
            }
        };
    }
    take!(while 64);
    take!(if 32);
    take!(if 16);
    take!(if 8);
    let mut crc = crc as u32;
    if let Some((half, rest)) = data.split_first_chunk() {
        // SAFETY: as above.
        (crc, data) = (unsafe { _mm_crc32_u32(crc, u32::from_le_bytes(*half)) }, rest);
    }
    for &byte in data.iter().take(3) {
        // SAFETY: as above.
        crc = unsafe { _mm_crc32_u8(crc, byte) };
    }
    crc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_path_matches_the_crc32c_crate() {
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
