//! Encoding primitives for entries, queries and replies: integers, varints and byte strings.

use bytes::Bytes;

/// The format version in the header that entries and queries share.
pub(in crate::kv) const VERSION: u8 = 1;

/// The size of that header: version, operation and timestamp.
pub(in crate::kv) const HEADER_BYTES: usize = 10;

/// Returns the header of an entry or a query, with capacity for `operands` more bytes.
#[inline(always)]
pub(in crate::kv) fn start(operation: u8, stamp: u64, operands: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + operands);
    out.push(VERSION);
    out.push(operation);
    out.extend_from_slice(&stamp.to_le_bytes());
    out
}

/// One operand of an entry or a query. Numbers are little-endian.
#[derive(Clone, Copy)]
pub(in crate::kv) enum Operand<'a> {
    Byte(u8),
    Fixed(i64),
    Varint(u64),
    /// A byte string after its length.
    Prefixed(&'a [u8]),
    Raw(&'a [u8]),
}

/// Encodes an entry or a query in one allocation.
#[inline(always)]
pub(in crate::kv) fn encode(operation: u8, stamp: u64, operands: &[Operand<'_>]) -> Bytes {
    start_with(operation, stamp, operands, 0).into()
}

/// Like [`start`], with the first operands written.
#[inline(always)]
fn start_with(operation: u8, stamp: u64, operands: &[Operand<'_>], room: usize) -> Vec<u8> {
    let size = |operand: &Operand<'_>| match *operand {
        Operand::Byte(_) => 1,
        Operand::Fixed(_) => 8,
        Operand::Varint(n) => (n | 1).ilog2() as usize / 7 + 1,
        Operand::Prefixed(bytes) => bytes_size(bytes),
        Operand::Raw(bytes) => bytes.len(),
    };
    let mut out = start(operation, stamp, room + operands.iter().map(size).sum::<usize>());
    for operand in operands {
        match *operand {
            Operand::Byte(byte) => out.push(byte),
            Operand::Fixed(n) => out.extend_from_slice(&n.to_le_bytes()),
            Operand::Varint(n) => put_varint(&mut out, n),
            Operand::Prefixed(bytes) => put_bytes(&mut out, bytes),
            Operand::Raw(bytes) => out.extend_from_slice(bytes),
        }
    }
    out
}

/// Splits an entry or a query into its operation, stamp and operands.
pub(in crate::kv) fn header(bytes: &[u8]) -> Option<(u8, u64, &[u8])> {
    let ([VERSION, operation, stamp @ ..], operands) = bytes.split_first_chunk::<HEADER_BYTES>()?
    else {
        return None;
    };
    Some((*operation, u64::from_le_bytes(*stamp), operands))
}

/// Appends a value in the postcard format.
pub(in crate::kv) fn put_value(out: &mut Vec<u8>, value: &impl serde::Serialize) {
    let written = postcard::to_io(value, out);
    assert!(written.is_ok(), "postcard cannot encode this type");
}

/// Reads the output of [`put_value`]. Also returns the bytes after it.
pub(in crate::kv) fn take_value<T: serde::de::DeserializeOwned>(
    bytes: &[u8],
) -> Option<(T, &[u8])> {
    postcard::take_from_bytes(bytes).ok()
}

/// Copies an entry or a query with another stamp. Other bytes are returned unchanged.
pub(in crate::kv) fn with_stamp(bytes: Bytes, stamp: u64) -> Bytes {
    if header(&bytes).is_none() {
        return bytes;
    }
    let mut copy = bytes.to_vec();
    set_stamp(&mut copy, stamp);
    copy.into()
}

/// Like [`with_stamp`], in place.
pub(in crate::kv) fn set_stamp(bytes: &mut [u8], stamp: u64) {
    if header(bytes).is_some() {
        bytes[2..HEADER_BYTES].copy_from_slice(&stamp.to_le_bytes());
    }
}

/// Encodes an entry or a query with the operands `head`, followed by length-prefixed `strings`.
pub(in crate::kv) fn listing<'k>(
    operation: u8,
    stamp: u64,
    head: &[Operand<'_>],
    strings: impl Iterator<Item = &'k [u8]> + Clone,
) -> Bytes {
    let mut out = start_with(operation, stamp, head, strings.clone().map(bytes_size).sum());
    strings.for_each(|bytes| put_bytes(&mut out, bytes));
    out.into()
}

/// Appends a number in seven-bit groups, least significant first.
pub(in crate::kv) fn put_varint(out: &mut Vec<u8>, n: u64) {
    let mut rest = n;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// Appends a byte string with its length before it.
pub(in crate::kv) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// An upper bound of the size that [`put_bytes`] appends. It is exact below 128 bytes.
pub(in crate::kv) fn bytes_size(bytes: &[u8]) -> usize {
    bytes.len() + if bytes.len() < 0x80 { 1 } else { 5 }
}

/// Decodes the primitives. Its methods return `None` for malformed input, and never panic.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct Reader<'a>(pub(in crate::kv) &'a [u8]);

impl<'a> Reader<'a> {
    pub(in crate::kv) fn u8(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    pub(in crate::kv) fn u64(&mut self) -> Option<u64> {
        let (word, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*word))
    }

    pub(in crate::kv) fn i64(&mut self) -> Option<i64> {
        self.u64().map(|word| word as i64)
    }

    #[inline]
    pub(in crate::kv) fn varint(&mut self) -> Option<u64> {
        match self.0 {
            [0..0x80, ..] => self.u8().map(u64::from),
            [low, high @ 0..0x80, rest @ ..] => {
                self.0 = rest;
                Some(u64::from(low & 0x7f) | u64::from(*high) << 7)
            }
            _ => {
                // With a copy for the call, the caller's reader can stay in registers.
                let mut copy = *self;
                let number = copy.long_varint();
                *self = copy;
                number
            }
        }
    }

    fn long_varint(&mut self) -> Option<u64> {
        // A session ID has nine bytes.
        if let Some((word, [last @ 0..0x80, rest @ ..])) = self.0.split_first_chunk() {
            let word = u64::from_le_bytes(*word);
            if !word & 0x8080_8080_8080_8080 == 0 {
                self.0 = rest;
                return Some(pack_septets(word) | u64::from(*last) << 56);
            }
        }
        let mut n = 0u64;
        for place in 0..10 {
            let byte = *self.0.get(place)?;
            n |= u64::from(byte & 0x7f) << (7 * place);
            if byte < 0x80 {
                self.0 = &self.0[place + 1..];
                return (place < 9 || byte <= 1).then_some(n);
            }
        }
        None
    }

    #[inline(always)]
    pub(in crate::kv) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.varint()?).ok()?;
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    /// Takes all remaining bytes.
    pub(in crate::kv) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    /// Whether all bytes have been read.
    pub(in crate::kv) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes the remaining bytes as a list. Validates it, so that iteration cannot fail.
    pub(in crate::kv) fn list(&mut self) -> Option<List<'a>> {
        let bytes = self.rest();
        let (mut end, mut len) = (0usize, 0);
        while let Some(&first) = bytes.get(end) {
            if first < 0x80 {
                end += 1 + usize::from(first);
            } else {
                let mut long = Reader(&bytes[end..]);
                long.bytes()?;
                end = bytes.len() - long.0.len();
            }
            len += 1;
        }
        (end == bytes.len()).then_some(List { bytes, len })
    }
}

/// A borrowed list of length-prefixed byte strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct List<'a> {
    bytes: &'a [u8],
    len: usize,
}

impl<'a> List<'a> {
    /// Returns the size of its encoding.
    pub(in crate::kv) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Appends its encoding, which adds its items to a list at the end of `out`.
    pub(in crate::kv) fn append_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.bytes);
    }

    /// Returns the number of items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no items.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over the items.
    pub fn iter(&self) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        let mut reader = Reader(self.bytes);
        std::iter::from_fn(move || reader.bytes())
    }

    /// Iterates over the items, two at a time.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let mut items = self.iter();
        std::iter::from_fn(move || Some((items.next()?, items.next()?)))
    }
}

/// Joins the low seven bits of each byte.
fn pack_septets(word: u64) -> u64 {
    let pairs = word & 0x007f_007f_007f_007f | (word & 0x7f00_7f00_7f00_7f00) >> 1;
    let halves = pairs & 0x0000_3fff_0000_3fff | (pairs & 0x3fff_0000_3fff_0000) >> 2;
    halves & 0x0fff_ffff | halves >> 32 << 28
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_of_every_length_round_trip_and_their_prefixes_are_refused() {
        let patterns = [u64::MAX, 1 << 63, 0x9e37_79b9_7f4a_7c15];
        for number in (0..64).flat_map(|shift| patterns.map(|it| it >> shift)) {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, number);
            assert_eq!(Reader(&bytes[..bytes.len() - 1]).varint(), None);
            bytes.extend([1; 9]);
            let mut reader = Reader(&bytes);
            assert_eq!((reader.varint(), reader.0.len()), (Some(number), 9));
        }
    }

    #[test]
    fn a_list_must_end_with_an_item() {
        let (mut bytes, mut ends) = (Vec::new(), vec![0]);
        for length in [0, 127, 128, 1] {
            put_bytes(&mut bytes, &[0xff; 128][..length]);
            ends.push(bytes.len());
        }
        for end in 0..=bytes.len() {
            let items = Reader(&bytes[..end]).list().map(|list| list.len());
            assert_eq!(items, ends.binary_search(&end).ok());
        }
    }
}
