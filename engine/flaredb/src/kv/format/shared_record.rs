//! The memory of a long [record](super::record), which replies share.
//!
//! It holds [`SHARED`] and the packed record. If the record has no deadline, room for one precedes
//! them, so that setting or removing a deadline moves only the header. A change copies the memory
//! if a reply or an undo journal shares it.

use std::iter::once;
use std::ops::Range;
use std::sync::OnceLock;

use bytes::{Bytes, BytesMut};

use super::chunk_sum;

/// The type byte of a reply that consists of a record.
pub(super) const SHARED: u8 = b'@';
pub(super) const DEADLINE_BYTES: usize = 8;

#[derive(Clone, Debug)]
pub(super) struct SharedRecord {
    bytes: Bytes,
    /// The position of [`SHARED`].
    start: usize,
    /// Cached until the next change.
    fingerprint: OnceLock<u64>,
    /// The [`chunk_sum`] of the value. Once it is known, changes keep it up to date.
    sum: OnceLock<u64>,
}

const fn start_of(has_deadline: bool) -> usize {
    if has_deadline { 0 } else { DEADLINE_BYTES }
}

impl SharedRecord {
    /// Returns a buffer to which the caller appends a packed record of this length.
    pub(super) fn buffer(length: usize, has_deadline: bool) -> Vec<u8> {
        let start = start_of(has_deadline);
        let mut bytes = Vec::with_capacity(start + 1 + length);
        bytes.extend(std::iter::repeat_n(0, start).chain([SHARED]));
        bytes
    }

    /// Takes a filled [`SharedRecord::buffer`].
    pub(super) fn new(bytes: Bytes, has_deadline: bool) -> Self {
        Self {
            bytes,
            start: start_of(has_deadline),
            fingerprint: OnceLock::new(),
            sum: OnceLock::new(),
        }
    }

    pub(super) fn from_packed(packed: &[u8]) -> Self {
        let has_deadline = packed[0] & 1 == 1;
        let mut bytes = Self::buffer(packed.len(), has_deadline);
        bytes.extend_from_slice(packed);
        Self::new(bytes.into(), has_deadline)
    }

    #[inline]
    pub(super) fn packed(&self) -> &[u8] {
        &self.bytes[self.start + 1..]
    }

    pub(super) fn reply(&self) -> Bytes {
        self.bytes.slice(self.start..)
    }

    /// Returns the cached fingerprint, or computes it from the packed record.
    pub(super) fn fingerprint(&self, compute: impl FnOnce(&[u8]) -> u64) -> u64 {
        *self.fingerprint.get_or_init(|| compute(self.packed()))
    }

    /// Returns the chunk sum of the value, whose position in the packed record is `offset`.
    pub(super) fn sum(&self, offset: usize) -> u64 {
        *self.sum.get_or_init(|| chunk_sum::of_value(&self.packed()[offset..]))
    }

    /// Moves the bytes to a new allocation, unless they are shared.
    pub(super) fn reallocate(&mut self) {
        if self.bytes.is_unique() {
            self.bytes = Bytes::copy_from_slice(&self.bytes);
        }
    }

    /// Resizes the value at `offset` to `len`, and edits its `ranges`. New bytes are zero.
    pub(super) fn edit(
        &mut self,
        offset: usize,
        len: usize,
        ranges: impl Iterator<Item = Range<usize>>,
        edit: impl FnOnce(&mut [u8]),
    ) {
        let (mut bytes, first) =
            (Vec::from(std::mem::take(&mut self.bytes)), self.start + 1 + offset);
        let old_len = bytes.len() - first;
        let changed = ranges.chain(once(len.min(old_len)..len.max(old_len)));
        let chunks = self.sum.get().map(|_| chunk_sum::chunks_in(changed)).unwrap_or_default();
        let removed = chunk_sum::of_chunks(&bytes[first..], chunks.iter().copied());
        bytes.reserve_exact(len.saturating_sub(old_len));
        bytes.resize(first + len, 0);
        // The rollback of a small append keeps the room for its commit.
        if bytes.capacity() - bytes.len() > len / 8 {
            bytes.shrink_to_fit();
        }
        edit(&mut bytes[first..]);
        if let Some(sum) = self.sum.get_mut() {
            let added = chunk_sum::of_chunks(&bytes[first..], chunks.into_iter());
            *sum = sum.wrapping_sub(removed).wrapping_add(added);
        }
        (self.bytes, self.fingerprint) = (bytes.into(), OnceLock::new());
    }

    /// Sets or removes the deadline, whose position in the packed record is `offset`.
    pub(super) fn set_deadline(&mut self, offset: usize, deadline: Option<u64>) {
        let mut bytes = BytesMut::from(std::mem::take(&mut self.bytes));
        let start = start_of(deadline.is_some());
        bytes.copy_within(self.start..=self.start + offset, start);
        let packed = &mut bytes[start + 1..];
        packed[0] = (packed[0] & !1) | u8::from(deadline.is_some());
        if let Some(deadline) = deadline {
            packed[offset..offset + DEADLINE_BYTES].copy_from_slice(&deadline.to_le_bytes());
        }
        (self.bytes, self.start, self.fingerprint) = (bytes.freeze(), start, OnceLock::new());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::format::hash;
    use crate::kv::format::record::Record;

    #[test]
    fn a_record_is_hashed_once_after_each_change() {
        let mut record = SharedRecord::from_packed(Record::new(b"k", b"v", b"", None).packed());
        assert_eq!([1, 2].map(|result| record.fingerprint(|_| result)), [1, 1]);
        record.edit(2, 1, once(0..1), |value| value[0] = b'w');
        assert_eq!([3, 4].map(|result| record.fingerprint(|_| result)), [3, 3]);
    }

    #[test]
    fn a_new_deadline_gives_the_bytes_of_a_new_record_and_leaves_replies_alone() {
        // The first record is long enough to be shared only with a deadline.
        for (key, value) in [(1, 16_380), (1, 20_000), (200, 20_000)] {
            let (key, value) = (vec![b'k'; key], vec![b'v'; value]);
            let mut expected = Record::new(&key, &value, b"", None);
            let mut record = Record::from_packed(expected.packed()).unwrap();
            for deadline in [Some(u64::MAX), Some(7), None, None, Some(9)] {
                let reply = record.shared();
                record.set_deadline(deadline);
                assert_eq!(reply, expected.shared());
                expected = Record::new(&key, &value, b"", deadline);
                assert_eq!(record, expected);
                assert_eq!(record.fingerprint(), hash(1, expected.packed()));
            }
        }
    }
}
