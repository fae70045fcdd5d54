//! Copy-on-write iteration over a table as it was when a snapshot began.
//!
//! Nothing is copied up front. A record is copied when the cursor reaches it or just before it
//! changes, and is then marked with the snapshot's number. New records start out marked. A write
//! therefore copies at most the record that it changes.

use std::collections::VecDeque;

use super::segment::Segment;
use crate::kv::format::hash::hash;
use crate::kv::format::record::Record;

/// Records are collected into chunks of this many bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// The most segments visited for one chunk. Records added since the snapshot began are skipped, so
/// a segment may contribute nothing.
const SEGMENTS_PER_PIECE: usize = 64;

/// The part of a table that a snapshot has not copied yet.
#[derive(Debug)]
pub(crate) struct Cursor {
    /// The number of the snapshot.
    snapshot: u16,
    /// The segments before this one have no records left to copy.
    next: usize,
    /// The current segment has no records left to copy before this slot.
    slot: usize,
    /// Segments that the table released before they were copied. The last one is copied next.
    detached: Vec<Segment>,
    /// Copies of the records that have changed since the snapshot began, waiting to be taken.
    chunks: VecDeque<Vec<u8>>,
    sum: u64,
}

impl Cursor {
    /// Creates a cursor that copies every record without the mark of this snapshot.
    pub(crate) fn new(snapshot: u16) -> Self {
        let (detached, chunks) = (Vec::new(), VecDeque::new());
        Self { snapshot, next: 0, slot: 0, detached, chunks, sum: 0 }
    }

    /// The record in a slot is about to change.
    pub(crate) fn before_change(&mut self, segment: &mut Segment, slot: usize) {
        if let Some(record) = segment.mark(slot, self.snapshot) {
            let mut chunk = self.chunks.pop_back().unwrap_or_default();
            if chunk.len() >= CHUNK_BYTES {
                self.chunks.push_back(std::mem::take(&mut chunk));
            }
            self.append(record, &mut chunk);
            self.chunks.push_back(chunk);
        }
    }

    /// Records of the segment with this number are in other slots now.
    pub(crate) fn moved(&mut self, number: usize) {
        if number == self.next {
            self.slot = 0;
        }
    }

    /// Takes over all segments of the table, and returns those that the snapshot does not need.
    pub(crate) fn detach(&mut self, mut segments: Vec<Segment>) -> Vec<Segment> {
        let mut due = segments.split_off(self.next.min(segments.len()));
        due.reverse();
        if self.next != usize::MAX {
            self.detached = due;
        }
        // Records added to the table from now on are not part of the snapshot.
        self.next = usize::MAX;
        segments
    }

    pub(crate) fn detached_segments(&self) -> usize {
        self.detached.len()
    }

    /// Abandons the snapshot, and returns the segments that only the cursor still held.
    pub(crate) fn abandon(self) -> Vec<Segment> {
        self.detached
    }

    /// Appends about `bytes` bytes of records to `out`. Returns whether more remain.
    pub(crate) fn copy_next(
        &mut self,
        segments: &mut [Segment],
        bytes: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        for _ in 0..SEGMENTS_PER_PIECE {
            while let Some(chunk) = self.chunks.pop_front() {
                out.extend_from_slice(&chunk);
                if out.len() >= bytes {
                    return true;
                }
            }
            if let Some(mut segment) = self.detached.pop() {
                if !self.copy_segment(&mut segment, bytes, out) {
                    self.detached.push(segment);
                    return true;
                }
            } else if let Some(segment) = segments.get_mut(self.next) {
                if !self.copy_segment(segment, bytes, out) {
                    return true;
                }
                self.next += 1;
            } else {
                return false;
            }
            self.slot = 0;
        }
        true
    }

    /// The sum underlying the table's digest at the start of the snapshot. It is complete once all
    /// records have been copied.
    pub(crate) const fn sum(&self) -> u64 {
        self.sum
    }

    /// Appends the pending records of the next segment until `out` reaches `bytes`. Returns whether
    /// the segment is finished.
    fn copy_segment(&mut self, segment: &mut Segment, bytes: usize, out: &mut Vec<u8>) -> bool {
        while let Some(slot) = segment.without_mark(self.slot, self.snapshot) {
            self.slot = slot;
            if out.len() >= bytes {
                return false;
            }
            if let Some(record) = segment.mark(slot, self.snapshot) {
                self.append(record, out);
            }
        }
        true
    }

    fn append(&mut self, record: &Record, out: &mut Vec<u8>) {
        let packed = record.packed();
        self.sum = self.sum.wrapping_add(hash(0, packed));
        out.extend_from_slice(&(packed.len() as u32).to_le_bytes());
        out.extend_from_slice(packed);
    }
}

/// Decodes the next record of a snapshot chunk, and returns it with the remaining bytes.
pub(crate) fn next_record(bytes: &[u8]) -> Option<(Record, &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let length = u32::from_le_bytes(*length) as usize;
    let (packed, rest) = rest.split_at_checked(length)?;
    Some((Record::from_packed(packed)?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_copies_one_record_once() {
        let mut segment = Segment::new(0);
        for place in 0..500 {
            let record = Record::new(&[place as u8, 0], &[b'v'; 1000], b"", None);
            segment.insert(place, record, 0);
        }
        let mut cursor = Cursor::new(1);
        let slot = segment.locate(7, &[7, 0]).unwrap();
        for _ in 0..3 {
            cursor.before_change(&mut segment, slot);
        }
        assert_eq!(cursor.chunks.iter().map(Vec::len).sum::<usize>(), 4 + 1 + 2 + 1000);
        let (mut segments, mut out) = ([segment], Vec::new());
        assert!(!cursor.copy_next(&mut segments, usize::MAX, &mut out));
        assert_eq!(out.len(), 500 * (4 + 1 + 2 + 1000), "each record once");
    }
}
