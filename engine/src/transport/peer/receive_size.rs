//! The bytes that one receive takes from a peer.
//!
//! A connection has one receive per turn. With a fixed size, a shard with long turns could send
//! more heartbeats than it reads replies, and its input would fall behind without bound.

use std::num::NonZeroU32;

/// Most frames arrive whole in this many bytes, and need not be copied together.
const BYTES_MIN: usize = 64 << 10;
/// Enough for a heartbeat or a reply from each of 100,000 groups.
const BYTES_MAX: usize = 4 << 20;

/// A size that doubles while receives fill it, and halves while they leave most of it unused.
#[derive(Debug)]
pub(super) struct ReceiveSize {
    bytes: usize,
}

impl ReceiveSize {
    pub(super) const INITIAL: Self = Self { bytes: BYTES_MIN };

    pub(super) fn get(&self) -> NonZeroU32 {
        NonZeroU32::new(self.bytes as u32).unwrap_or(NonZeroU32::MIN)
    }

    /// Takes the length of the latest input, and returns whether the size has changed.
    #[inline]
    pub(super) fn adapt(&mut self, received: usize) -> bool {
        // With TLS, the input of a full receive lacks the record headers and a partial record.
        if received >= self.bytes / 4 * 3 && self.bytes < BYTES_MAX {
            self.bytes *= 2;
        } else if self.bytes > BYTES_MIN && received <= self.bytes / 4 {
            self.bytes /= 2;
        } else {
            return false;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_follows_the_input_within_its_bounds() {
        let mut size = ReceiveSize::INITIAL;
        let steps = [(300 << 10, 512 << 10), (usize::MAX, BYTES_MAX), (100, BYTES_MIN)];
        for (available, expected) in steps {
            let changes = (0..20).filter(|_| size.adapt(available.min(size.bytes))).count();
            assert_eq!(size.get().get() as usize, expected);
            assert!(changes <= 6, "the size oscillates");
        }
    }
}
