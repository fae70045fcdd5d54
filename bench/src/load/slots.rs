//! Redis Cluster hash slots.

use crc::{CRC_16_XMODEM, Crc};

static CRC16: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

pub(crate) const SLOTS: usize = 16_384;

/// The slot of a key without a `{tag}`.
pub(crate) fn slot(key: &[u8]) -> usize {
    usize::from(CRC16.checksum(key)) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis() {
        assert_eq!(CRC16.checksum(b"123456789"), 0x31c3);
        assert_eq!(slot(b"foo"), 12182);
        assert_eq!(slot(b"bar"), 5061);
    }
}
