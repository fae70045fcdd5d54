//! The segments that an open WAL shares with its scrubber, and their verification.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::batch::{self, Expected};
use crate::op::SegmentId;
use crate::record::{BLOCK_BYTES, BatchHeader, LiveSegment};
use crate::segment::{Head, SegmentHeader};

/// The segments in use, each with the end of its durable batches, which no write touches again.
#[derive(Debug)]
pub(crate) struct DurableSegments {
    dir: PathBuf,
    /// In ascending order.
    ends: Mutex<Vec<LiveSegment>>,
}

impl DurableSegments {
    pub(crate) fn new(dir: &Path, ends: Vec<LiveSegment>) -> Self {
        Self { dir: dir.to_owned(), ends: Mutex::new(ends) }
    }

    /// Adds the newest segment, or moves its end.
    pub(crate) fn extend(&self, end: LiveSegment) {
        let mut ends = self.lock();
        match ends.last_mut() {
            Some(last) if last.segment_id == end.segment_id => *last = end,
            _ => ends.push(end),
        }
    }

    /// Removes a freed segment. Call it before its file is changed.
    pub(crate) fn remove(&self, segment: SegmentId) {
        self.lock().retain(|end| end.segment_id != segment.0);
    }

    pub(super) fn contains(&self, segment: SegmentId) -> bool {
        self.lock().iter().any(|end| end.segment_id == segment.0)
    }

    pub(super) fn list(&self) -> (PathBuf, Vec<LiveSegment>) {
        (self.dir.clone(), self.lock().clone())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<LiveSegment>> {
        self.ends.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Verifies the header and every batch up to `end`. The error describes the first fault.
pub(super) fn verify(file: &mut impl Read, end: LiveSegment) -> Result<(), String> {
    let mut read = |bytes: &mut [u8], offset: u64| {
        file.read_exact(bytes).map_err(|error| format!("read at offset {offset} failed: {error}"))
    };
    let mut bytes = vec![0; BLOCK_BYTES];
    read(&mut bytes, 0)?;
    let Ok(Head::Valid(header)) = SegmentHeader::decode(SegmentId(end.segment_id), &bytes) else {
        return Err("the header is corrupt".to_owned());
    };
    let SegmentHeader { salt, epoch, base_seq, prev_chain, .. } = header;
    let mut expected = Expected { salt, epoch, batch_seq: base_seq, prev_chain };
    let mut offset = BLOCK_BYTES as u64;
    while offset < end.end {
        bytes.truncate(BLOCK_BYTES);
        read(&mut bytes, offset)?;
        let next = BatchHeader::read(&bytes).filter(BatchHeader::is_intact);
        let length = next.map_or(0, |next| u64::from(next.total_len)).min(end.end - offset);
        bytes.resize(BLOCK_BYTES.max(length as usize), 0);
        read(&mut bytes[BLOCK_BYTES..], offset)?;
        let Ok(batch) = batch::verify(&bytes, expected) else {
            return Err(format!("the batch at offset {offset} is corrupt"));
        };
        expected.batch_seq += 1;
        expected.prev_chain = batch.chain();
        offset += length;
    }
    if expected.prev_chain == end.chain {
        Ok(())
    } else {
        Err("the batches differ from those that were written".to_owned())
    }
}
