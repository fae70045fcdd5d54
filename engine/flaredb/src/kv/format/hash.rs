//! A fast seeded hash function that is stable across replicas and builds.

const K0: u64 = 0x9e37_79b9_7f4a_7c15;
const K1: u64 = 0xd6e8_feb8_6659_fd93;
const K2: u64 = 0xa0f1_fa92_1b0d_3f65;

/// The width of a *place*: a key's position in scan order, which is the top bits of its hash.
pub(crate) const PLACE_BITS: u32 = 48;

/// The top bits of a place that select its scan bucket. A page of keys never divides a bucket, so a
/// cursor needs only these bits.
pub(crate) const SCAN_BUCKET_BITS: u32 = 22;

#[cfg(test)]
thread_local! {
    /// The input of all calls of [`hash`] on this thread.
    pub(in crate::kv) static HASHED_BYTES: std::cell::Cell<usize> =
        const { std::cell::Cell::new(0) };
}

/// Returns the position of a key in scan order.
pub(crate) fn place(seed: u64, key: &[u8]) -> u64 {
    hash(seed, key) >> (64 - PLACE_BITS)
}

/// A 64-bit hash of these bytes.
pub(crate) fn hash(seed: u64, bytes: &[u8]) -> u64 {
    #[cfg(test)]
    HASHED_BYTES.set(HASHED_BYTES.get() + bytes.len());
    let mut state = mix(seed ^ K0, (bytes.len() as u64) ^ K1);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        state = mix(state ^ word_of(word), K2);
    }
    if !rest.is_empty() {
        state = mix(state ^ word_of(rest), K1);
    }
    mix(state ^ K2, K0)
}

/// Reads up to eight bytes as a little-endian number.
fn word_of(bytes: &[u8]) -> u64 {
    if let Ok(whole) = <[u8; 8]>::try_from(bytes) {
        return u64::from_le_bytes(whole);
    }
    bytes.iter().rev().fold(0, |word, byte| (word << 8) | u64::from(*byte))
}

/// XORs both halves of the 128-bit product with the rotated `a`, so that a zero `b` does not erase
/// the state.
fn mix(a: u64, b: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    (product as u64) ^ ((product >> 64) as u64) ^ a.rotate_left(32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn depends_on_every_byte_and_on_the_seed() {
        let base = hash(1, b"hello world, hello");
        for i in 0..18 {
            let mut other = *b"hello world, hello";
            other[i] ^= 1;
            assert_ne!(base, hash(1, &other), "byte {i}");
        }
        assert_ne!(base, hash(2, b"hello world, hello"));
        assert_ne!(hash(1, b""), hash(1, b"\0"));
    }

    #[test]
    fn spreads_numbered_keys_evenly_over_places() {
        let mut buckets = [0u32; 256];
        for i in 0..65_536 {
            let key = format!("key:{i:012}");
            buckets[(place(7, key.as_bytes()) >> (PLACE_BITS - 8)) as usize] += 1;
        }
        assert!(buckets.iter().all(|n| (160..=360).contains(n)), "{buckets:?}");
    }
}
