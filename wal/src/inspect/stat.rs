//! Statistics about the contents of a WAL.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use raft_core::{GroupId, LogId};

use super::walk::{Batch, Gap, Item, walk};
use super::{Files, InspectError};
use crate::op::SegmentId;
use crate::record::{BATCH_HEADER_BYTES, RecordKind, flags, record_bytes};

/// Statistics of one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentStat {
    /// The segment ID.
    pub segment: SegmentId,
    /// The epoch in which it was written.
    pub epoch: u64,
    /// Length of the file, in bytes.
    pub bytes: u64,
    /// Bytes of its batches.
    pub used: u64,
    /// Number of batches.
    pub batches: u64,
    /// The creation time, as Unix time in nanoseconds.
    pub created: u64,
}

/// Batch counts by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchCounts {
    /// Batches with records.
    pub normal: u64,
    /// BEACON batches, written when the WAL became idle.
    pub beacon: u64,
    /// CLOSE batches, written at a clean shutdown.
    pub close: u64,
    /// Batches of any other kind.
    pub other: u64,
}

/// Statistics of one record kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KindStat {
    /// Number of records.
    pub records: u64,
    /// Bytes of their data.
    pub data_bytes: u64,
    /// Bytes with headers and padding.
    pub bytes: u64,
}

/// Statistics of one group's records, including replaced ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupStat {
    /// Number of records.
    pub records: u64,
    /// Bytes with headers and padding.
    pub bytes: u64,
    /// The ID of the last entry written; zero if there is none.
    pub last: LogId,
}

/// Statistics of a WAL. If it is corrupt, they cover the readable part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stat {
    /// The segments, oldest first.
    pub segments: Vec<SegmentStat>,
    /// Files without a valid header.
    pub unused: u64,
    /// Total length of the files without a valid header, in bytes.
    pub unused_bytes: u64,
    /// Batch counts by kind.
    pub batches: BatchCounts,
    /// Bytes of all batches.
    pub bytes: u64,
    /// Bytes of batch headers and records, excluding the padding of batches.
    pub record_bytes: u64,
    /// Statistics by record kind.
    pub kinds: BTreeMap<u8, KindStat>,
    /// Statistics by group.
    pub groups: BTreeMap<GroupId, GroupStat>,
    /// The regions without a valid batch.
    pub gaps: Vec<Gap>,
}

impl Stat {
    /// Returns the fraction of batch bytes that is not padding, from 0 to 1.
    #[must_use]
    pub fn fill(&self) -> f64 {
        if self.bytes == 0 { 0.0 } else { self.record_bytes as f64 / self.bytes as f64 }
    }

    fn batch(&mut self, batch: &Batch<'_>) {
        let header = &batch.header;
        let count = match header.flags {
            flags::NORMAL => &mut self.batches.normal,
            flags::BEACON => &mut self.batches.beacon,
            flags::CLOSE => &mut self.batches.close,
            _ => &mut self.batches.other,
        };
        *count += 1;
        let bytes = u64::from(header.total_len);
        self.bytes += bytes;
        self.record_bytes += BATCH_HEADER_BYTES as u64 + u64::from(header.data_len);
        if let Some(segment) = self.segments.last_mut() {
            segment.used += bytes;
            segment.batches += 1;
        }
        for record in batch.records() {
            let bytes = record_bytes(record.data.len()) as u64;
            let kind = self.kinds.entry(record.header.kind).or_default();
            kind.records += 1;
            kind.data_bytes += record.data.len() as u64;
            kind.bytes += bytes;
            let Some(group) = record.header.group_id() else { continue };
            let group = self.groups.entry(group).or_default();
            group.records += 1;
            group.bytes += bytes;
            if record.header.kind == RecordKind::Entry as u8 {
                group.last = record.header.id();
            }
        }
    }
}

/// Collects statistics over all segment files.
///
/// # Errors
/// As [`walk`](fn@walk).
pub fn stat(files: &mut Files) -> Result<Stat, InspectError> {
    let mut stat = Stat::default();
    walk(files, &mut |item| {
        match item {
            Item::Segment(header) => stat.segments.push(SegmentStat {
                segment: SegmentId(header.segment_id),
                epoch: header.epoch,
                bytes: header.segment_bytes,
                used: 0,
                batches: 0,
                created: header.created,
            }),
            Item::Batch(batch) => stat.batch(&batch),
            Item::Gap(gap) => stat.gaps.push(gap),
            Item::Headless { bytes, .. } => {
                stat.unused += 1;
                stat.unused_bytes += bytes;
            }
        }
        ControlFlow::Continue(())
    })?;
    Ok(stat)
}
