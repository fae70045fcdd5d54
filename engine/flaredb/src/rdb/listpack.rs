//! Encodes a listpack. Streams have no plain RDB encoding.

use std::io;

use super::packed::back_length_bytes;

/// The total length in 4 bytes, and the item count in 2.
const HEADER_BYTES: usize = 6;

/// A listpack under construction.
pub(super) struct Listpack {
    bytes: Vec<u8>,
    count: u16,
}

impl Listpack {
    pub(super) fn new() -> Self {
        Self { bytes: vec![0; HEADER_BYTES], count: 0 }
    }

    pub(super) fn integer(&mut self, number: i64) {
        let bytes = number.to_le_bytes();
        match number {
            0..128 => self.push(&bytes[..1], &[]),
            -4096..4096 => self.push(&[0xc0 | bytes[1] & 0x1f], &bytes[..1]),
            _ if i16::try_from(number).is_ok() => self.push(&[0xf1], &bytes[..2]),
            _ if i32::try_from(number).is_ok() => self.push(&[0xf3], &bytes[..4]),
            _ => self.push(&[0xf4], &bytes),
        }
    }

    pub(super) fn string(&mut self, string: &[u8]) {
        let [a, b, c, d] = (string.len() as u32).to_le_bytes();
        match string.len() {
            ..64 => self.push(&[0x80 | a], string),
            64..4096 => self.push(&[0xe0 | b, a], string),
            _ => self.push(&[0xf0, a, b, c, d], string),
        }
    }

    /// Appends an item and its back length: 7 bits per byte, most significant first, with the high
    /// bit set in all bytes but the first.
    fn push(&mut self, head: &[u8], body: &[u8]) {
        self.bytes.extend_from_slice(head);
        self.bytes.extend_from_slice(body);
        let length = head.len() + body.len();
        let mut high_bit = 0;
        for digit in (0..back_length_bytes(length)).rev() {
            self.bytes.push((length >> (7 * digit)) as u8 & 0x7f | high_bit);
            high_bit = 0x80;
        }
        self.count = self.count.saturating_add(1);
    }

    pub(super) fn finish(mut self) -> io::Result<Vec<u8>> {
        self.bytes.push(255);
        let length = u32::try_from(self.bytes.len());
        let length = length.map_err(|_| io::Error::other("stream node exceeds 4 GiB"))?;
        self.bytes[..4].copy_from_slice(&length.to_le_bytes());
        self.bytes[4..HEADER_BYTES].copy_from_slice(&self.count.to_le_bytes());
        Ok(self.bytes)
    }
}
