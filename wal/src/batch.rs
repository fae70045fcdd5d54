//! Builds and verifies batches.

use flaredb_checksum as checksum;
use raft_core::{Entry, GroupId, Index, LogId};

use crate::record::{
    BATCH_HEADER_BYTES, BATCH_MAGIC, BLOCK_BYTES, BatchHeader, GroupState, RECORD_HEADER_BYTES,
    RecordHeader, RecordKind, record_bytes, whole_blocks,
};

/// The header fields that the next batch of a segment must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expected {
    /// The salt of the segment.
    pub(crate) salt: u64,
    /// The epoch of the segment.
    pub(crate) epoch: u64,
    /// The previous batch's sequence number plus one.
    pub(crate) batch_seq: u64,
    /// The checksum chain after the previous batch.
    pub(crate) prev_chain: u32,
}

/// A batch under construction. The caller owns its buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Builder {
    /// Bytes used so far, including the header.
    pub(crate) used: usize,
    /// Records so far.
    pub(crate) n_records: u32,
    /// Entries among the records.
    pub(crate) entries: u32,
    body_crc: u32,
}

impl Default for Builder {
    fn default() -> Self {
        Self { used: BATCH_HEADER_BYTES, n_records: 0, entries: 0, body_crc: 0 }
    }
}

impl Builder {
    /// Returns whether the batch has no records.
    #[must_use]
    pub(crate) const fn is_empty(&self) -> bool {
        self.n_records == 0
    }

    /// Adds an entry. `batch` must have room for it.
    #[inline(always)]
    pub(crate) fn push_entry(&mut self, batch: &mut [u8], group: GroupId, entry: &Entry) {
        let what = (RecordKind::Entry, entry.kind as u8);
        self.push(batch, group, entry.id, what, &entry.data);
        self.entries += 1;
    }

    /// Adds a group state. `batch` must have room for it.
    pub(crate) fn push_state(&mut self, batch: &mut [u8], group: GroupId, state: &GroupState) {
        let what = (RecordKind::GroupState, 0);
        self.push(batch, group, LogId::default(), what, bytemuck::bytes_of(state));
    }

    /// Adds a compaction copy of a live entry. `batch` must have room for it.
    pub(crate) fn push_copy(&mut self, batch: &mut [u8], group: GroupId, entry: &Entry) {
        let what = (RecordKind::RelocEntry, entry.kind as u8);
        self.push(batch, group, entry.id, what, &entry.data);
    }

    /// Adds a record without data. `batch` must have room for it.
    pub(crate) fn push_mark(
        &mut self,
        batch: &mut [u8],
        group: GroupId,
        id: LogId,
        kind: RecordKind,
        flags: u8,
    ) {
        self.push(batch, group, id, (kind, flags), &[]);
    }

    /// Adds a record that is not an entry. `batch` must have room for it.
    pub(crate) fn push_record(
        &mut self,
        batch: &mut [u8],
        group: GroupId,
        id: LogId,
        kind: RecordKind,
        data: &[u8],
    ) {
        self.push(batch, group, id, (kind, 0), data);
    }

    #[inline(always)]
    fn push(
        &mut self,
        batch: &mut [u8],
        group: GroupId,
        id: LogId,
        (kind, flags): (RecordKind, u8),
        data: &[u8],
    ) {
        let record = &mut batch[self.used..][..record_bytes(data.len())];
        // The padding lies in the last word, which the data or the header then overwrites.
        if let Some(word) = record.last_chunk_mut::<8>() {
            *word = [0; 8];
        }
        let Some((head, body)) = record.split_first_chunk_mut::<RECORD_HEADER_BYTES>() else {
            unreachable!("a record starts with its header");
        };
        // Checksum the copy, which is aligned and in the CPU cache.
        let copy = &mut body[..data.len()];
        copy.copy_from_slice(data);
        let header = RecordHeader::unsealed(group, id, kind, flags, data.len());
        let body_crc = self.body_crc;
        self.body_crc = checksum::with_fastest(
            data.len(),
            #[inline(always)]
            |checksum| {
                let header = header.sealed(copy, checksum);
                head.copy_from_slice(bytemuck::bytes_of(&header));
                checksum.extend(body_crc, bytemuck::bytes_of(&header))
            },
        );
        self.used += record.len();
        self.n_records += 1;
    }

    /// Writes the padding, and then calls [`Builder::seal_padded`].
    #[cfg(test)]
    pub(crate) fn seal(
        &self,
        batch: &mut [u8],
        expected: Expected,
        durable_seq: u64,
        flags: u16,
    ) -> u32 {
        batch[self.used..].fill(0);
        self.seal_padded(batch, expected, durable_seq, flags)
    }

    /// Writes the header. `batch` must have its padding, and exactly the padded length. Returns the
    /// checksum chain after this batch.
    pub(crate) fn seal_padded(
        &self,
        batch: &mut [u8],
        expected: Expected,
        durable_seq: u64,
        flags: u16,
    ) -> u32 {
        debug_assert!(is_zero(&batch[self.used..]), "the padding of a batch is zero");
        let header = BatchHeader {
            magic: BATCH_MAGIC,
            header_crc: 0,
            salt: expected.salt,
            batch_seq: expected.batch_seq,
            durable_seq,
            // A batch is never larger than a segment.
            total_len: whole_blocks(self.used) as u32,
            data_len: (self.used - BATCH_HEADER_BYTES) as u32,
            n_records: self.n_records,
            flags,
            codec: 0,
            zero: 0,
            body_crc: self.body_crc,
            prev_chain: expected.prev_chain,
            epoch: expected.epoch,
        }
        .sealed();
        batch[..BATCH_HEADER_BYTES].copy_from_slice(bytemuck::bytes_of(&header));
        header.chain()
    }
}

/// Why a batch failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The header is missing or corrupt.
    Header,
    /// The header is intact but has the wrong salt, epoch, sequence number or chain.
    Foreign,
    /// The batch exceeds the remaining space, or its length fields are inconsistent.
    Length,
    /// A record is corrupt.
    Record {
        /// Offset in the batch, in bytes.
        offset: usize,
        /// Its group and index, if its header is intact.
        identity: Option<(GroupId, Index)>,
    },
    /// The record headers do not match the batch header.
    Body,
    /// The padding is not zero.
    Padding,
}

/// Verifies that `bytes` starts with the expected batch, including all checksums and padding.
///
/// # Errors
/// The first [`Fault`] found. A length is trusted only after its checksum is verified.
pub(crate) fn verify(bytes: &[u8], expected: Expected) -> Result<BatchHeader, Fault> {
    let header = BatchHeader::read(bytes).filter(BatchHeader::is_intact).ok_or(Fault::Header)?;
    let place = Expected {
        salt: header.salt,
        epoch: header.epoch,
        batch_seq: header.batch_seq,
        prev_chain: header.prev_chain,
    };
    if place != expected {
        return Err(Fault::Foreign);
    }
    let (total, data) = (header.total_len as usize, header.data_len as usize);
    let is_valid = total % BLOCK_BYTES == 0
        && total == whole_blocks(BATCH_HEADER_BYTES + data)
        && header.codec == 0
        && header.zero == 0;
    let Some(batch) = bytes.get(..total).filter(|_| is_valid) else {
        return Err(Fault::Length);
    };
    let (body, padding) = batch.split_at(BATCH_HEADER_BYTES + data);
    let (mut at, mut crc) = (BATCH_HEADER_BYTES, 0);
    for _ in 0..header.n_records {
        let (end, head) = verify_record(body, at)?;
        crc = checksum::crc32c_append(crc, bytemuck::bytes_of(&head));
        at = end;
    }
    if at != body.len() || crc != header.body_crc {
        return Err(Fault::Body);
    }
    if is_zero(padding) { Ok(header) } else { Err(Fault::Padding) }
}

/// Verifies the record at `at`. Returns the offset of the next record, and this record's header.
fn verify_record(body: &[u8], at: usize) -> Result<(usize, RecordHeader), Fault> {
    let lost = Fault::Record { offset: at, identity: None };
    let rest = body.get(at..).ok_or(lost)?;
    let head = RecordHeader::read(rest).filter(RecordHeader::is_intact).ok_or(lost)?;
    let damaged =
        Fault::Record { offset: at, identity: Some((GroupId(head.group), Index(head.index))) };
    let len = head.data_len as usize;
    let padded = len.checked_next_multiple_of(8).ok_or(damaged)?;
    let data = rest.get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + padded).ok_or(damaged)?;
    let (data, padding) = data.split_at(len);
    if !head.holds(data) || !is_zero(padding) {
        return Err(damaged);
    }
    Ok((at + RECORD_HEADER_BYTES + padded, head))
}

/// Iterates over the offset, header and data of each record. The batch must have passed [`verify`]
/// or never have left memory.
pub(crate) fn records(batch: &[u8]) -> impl Iterator<Item = (usize, RecordHeader, &[u8])> {
    let n_records = BatchHeader::read(batch).map_or(0, |header| header.n_records);
    let mut at = BATCH_HEADER_BYTES;
    (0..n_records).map_while(move |_| {
        let rest = batch.get(at..)?;
        let head = RecordHeader::read(rest)?;
        let data = rest.get(RECORD_HEADER_BYTES..)?.get(..head.data_len as usize)?;
        let offset = at;
        at += record_bytes(data.len());
        Some((offset, head, data))
    })
}

/// Returns whether all bytes are zero.
#[must_use]
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    bytes.chunks(BLOCK_BYTES).all(|chunk| chunk == &ZEROS[..chunk.len()])
}
