//! Disk corruption: bit rot, lost and misdirected writes, and bad reads. The original data is saved
//! so that the disk can be restored.
//!
//! Only data that the WAL can prove was durable is corrupted. Until a later batch or a beacon
//! confirms the last batch, no log can tell its corruption from a torn write. Runs outside Raft's
//! fault model also affect that batch.

use wal::op::SegmentId;
use wal::record::{BLOCK_BYTES, BatchHeader};
use wal::segment::{Head, SegmentHeader};

use crate::disk::{Disk, SECTOR_BYTES};
use crate::rng::Rng;

/// A corrupted range of a segment, with its original bytes.
#[derive(Clone, Debug)]
pub(crate) struct Corruption {
    pub(crate) segment: SegmentId,
    pub(crate) offset: usize,
    good: Vec<u8>,
}

/// A batch on the disk.
#[derive(Clone, Copy, Debug)]
struct Batch {
    segment: SegmentId,
    offset: usize,
    len: usize,
    seq: u64,
    durable_seq: u64,
}

impl Disk {
    /// Lists the batches of all segments by following their headers.
    fn batches(&self) -> Vec<Batch> {
        let mut found = Vec::new();
        for (&segment, file) in &self.files {
            let Ok(Head::Valid(head)) = SegmentHeader::decode(segment, &file[..BLOCK_BYTES]) else {
                continue;
            };
            let mut offset = BLOCK_BYTES;
            while let Some(batch) = file.get(offset..).and_then(BatchHeader::read) {
                let len = batch.total_len as usize;
                let ours = batch.is_intact() && batch.salt == head.salt;
                if !ours || len < BLOCK_BYTES || offset + len > file.len() {
                    break;
                }
                let (seq, durable_seq) = (batch.batch_seq, batch.durable_seq);
                found.push(Batch { segment, offset, len, seq, durable_seq });
                offset += len;
            }
        }
        found
    }

    /// The batches that a later one proves to have been durable.
    fn proven(&self) -> Vec<Batch> {
        let mut batches = self.batches();
        let durable = batches.iter().map(|batch| batch.durable_seq).max().unwrap_or(0);
        batches.retain(|batch| batch.seq <= durable);
        batches
    }

    /// Corrupts a proven batch or the header of its segment. Returns whether any byte changed.
    pub(crate) fn corrupt(&mut self, rng: &mut Rng) -> bool {
        let batches = self.proven();
        if batches.is_empty() {
            return false;
        }
        // Prefer recent batches, whose entries are most likely to be read.
        let newest = &batches[batches.len() - batches.len().min(40)..];
        let from = if rng.one_in(4) { &batches[..] } else { newest };
        let batch = from[rng.index(from.len())];
        let other = batches[rng.index(batches.len())];
        let header = rng.one_in(16);
        let (start, len) = if header { (0, SECTOR_BYTES) } else { (batch.offset, batch.len) };
        let sector = start + rng.index(len / SECTOR_BYTES) * SECTOR_BYTES;
        let Some(file) = self.files.get(&batch.segment) else { return false };
        let (offset, bad) = match rng.below(4) {
            // A flipped bit.
            0 | 1 => {
                let at = sector + rng.index(SECTOR_BYTES);
                (at, vec![file[at] ^ 1 << rng.below(8)])
            }
            // A lost write.
            2 => (sector, vec![0; SECTOR_BYTES]),
            // A misdirected write.
            _ => {
                let block = (sector / BLOCK_BYTES * BLOCK_BYTES, other.offset);
                let Some(file) = self.files.get(&other.segment) else { return false };
                (block.0, file[block.1..][..BLOCK_BYTES].to_vec())
            }
        };
        self.overwrite(batch.segment, offset, &bad)
    }

    fn overwrite(&mut self, segment: SegmentId, offset: usize, bad: &[u8]) -> bool {
        let Some(file) = self.files.get_mut(&segment) else { return false };
        let place = &mut file[offset..][..bad.len()];
        if place == bad {
            return false;
        }
        self.corruption.push(Corruption { segment, offset, good: place.to_vec() });
        place.copy_from_slice(bad);
        true
    }

    /// Undoes all corruption, and cancels pending bad reads.
    pub(crate) fn restore(&mut self) {
        self.misreads = 0;
        while let Some(corruption) = self.corruption.pop() {
            if let Some(file) = self.files.get_mut(&corruption.segment) {
                file[corruption.offset..][..corruption.good.len()]
                    .copy_from_slice(&corruption.good);
            }
        }
    }

    /// Discards the records of corruption in a range that is being overwritten.
    pub(crate) fn forget_corruption(&mut self, segment: SegmentId, offset: usize, len: usize) {
        let apart = |d: &Corruption| {
            d.segment != segment || d.offset + d.good.len() <= offset || offset + len <= d.offset
        };
        self.corruption.retain(apart);
    }

    /// Returns a copy of the disk without its corruption.
    pub(crate) fn without_corruption(&self) -> Self {
        let mut copy = self.clone();
        copy.restore();
        copy
    }

    /// If a bad read is pending, corrupts a proven batch in the read buffer `out`.
    pub(crate) fn misread(&mut self, segment: SegmentId, offset: u64, out: &mut [u8]) {
        if self.misreads == 0 {
            return;
        }
        let (start, end) = (offset as usize, offset as usize + out.len());
        let inside =
            |b: &Batch| b.segment == segment && b.offset >= start && b.offset + b.len <= end;
        let batches: Vec<Batch> = self.proven().into_iter().filter(inside).collect();
        if batches.is_empty() {
            return;
        }
        self.misreads -= 1;
        let mut rng = Rng::new(self.misreads << 32 ^ end as u64 ^ segment.0 << 16);
        let batch = batches[rng.index(batches.len())];
        let at = batch.offset - start;
        if rng.one_in(2) {
            // A misdirected read returns the intact first block of a random batch.
            let other = batches[rng.index(batches.len())].offset - start;
            return out.copy_within(other..other + BLOCK_BYTES, at);
        }
        out[at + rng.index(batch.len)] ^= 1 << rng.below(8);
    }

    /// For a planted bug: truncates the WAL at the first corrupt block.
    pub(crate) fn truncate_at_corruption(&mut self) {
        let first = self.corruption.iter().min_by_key(|d| (d.segment, d.offset));
        let Some((segment, offset)) = first.map(|d| (d.segment, d.offset)) else { return };
        self.files.retain(|id, _| *id <= segment);
        if let Some(file) = self.files.get_mut(&segment) {
            file[offset / BLOCK_BYTES * BLOCK_BYTES..].fill(0);
        }
        self.corruption.clear();
    }
}
