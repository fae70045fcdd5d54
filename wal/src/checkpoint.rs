//! Writes a checkpoint: the required segments and the state of each group, in chunks within normal
//! batches (`FORMAT.md`, section 5).
//!
//! No group or append waits for a checkpoint. Each chunk records the last batch that it reflects,
//! and recovery replays later batches on top.

use raft_core::{GroupId, Index, LogId, Term};

use crate::batch::Builder;
use crate::index::LogIndex;
use crate::op::{Mark, SegmentId};
use crate::record::{CheckpointEnd, GroupState, LiveSegment, RecordKind, record_bytes};
use crate::segment::Anchor;

/// The maximum chunk size in bytes. A chunk delays the batch that carries it.
pub(crate) const CHUNK_BYTES_MAX: usize = 16 << 10;

const ITEM_BYTES: usize = size_of::<LiveSegment>();
const GROUP_BYTES: usize = record_bytes(size_of::<GroupState>());
const END_BYTES: usize = record_bytes(size_of::<CheckpointEnd>());

/// Returns the approximate size of a checkpoint, in bytes.
pub(crate) const fn cost(groups: usize, segments: usize) -> u64 {
    (groups * GROUP_BYTES + segments * ITEM_BYTES + END_BYTES) as u64
}

/// A checkpoint that is being written.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    anchor: Anchor,
    /// The required segments before `from`, in ascending order.
    live: Vec<LiveSegment>,
    listed: usize,
    pending_groups: Vec<GroupId>,
    groups: u64,
    /// The mark of the latest chunk.
    written: Mark,
    ended: bool,
}

/// The contents of the next chunk.
#[derive(Debug, Default)]
pub(crate) struct Chunk {
    segments: usize,
    groups: Vec<(GroupId, GroupState)>,
    end: bool,
    pub(crate) bytes: usize,
}

impl Checkpoint {
    pub(crate) fn new(
        anchor: Anchor,
        mut live: Vec<LiveSegment>,
        pending_groups: Vec<GroupId>,
    ) -> Self {
        live.sort_unstable_by_key(|segment| segment.segment_id);
        let (listed, groups, written) = (0, 0, Mark(0));
        Self { anchor, live, listed, pending_groups, groups, written, ended: false }
    }

    pub(crate) const fn anchor(&self) -> Anchor {
        self.anchor
    }

    /// Returns whether `segment` is older than the checkpoint and not listed in it.
    pub(crate) fn frees(&self, segment: SegmentId) -> bool {
        let listed = self.live.binary_search_by_key(&segment.0, |live| live.segment_id);
        segment < self.anchor.from && listed.is_err()
    }

    /// Returns whether another chunk remains and the previous one is durable.
    pub(crate) fn is_due(&self, durable: Mark) -> bool {
        !self.ended && self.written <= durable
    }

    /// Returns whether the whole checkpoint is durable.
    pub(crate) fn is_durable(&self, durable: Mark) -> bool {
        self.ended && self.written <= durable
    }

    /// Selects the contents of the next chunk, of at most `room` bytes.
    pub(crate) fn next_chunk(&mut self, index: &mut LogIndex, room: usize) -> Chunk {
        let mut chunk = Chunk::default();
        let left = self.live.len() - self.listed;
        if left > 0 {
            chunk.segments = left.min((room - record_bytes(0)) / ITEM_BYTES);
            chunk.bytes = record_bytes(chunk.segments * ITEM_BYTES);
        }
        while chunk.segments == left && chunk.bytes + GROUP_BYTES.max(END_BYTES) <= room {
            let Some(group) = self.pending_groups.pop().or_else(|| index.take_created()) else {
                chunk.end = true;
                chunk.bytes += END_BYTES;
                break;
            };
            // Skip a group that has been deleted since.
            if let Some(log) = index.group(group) {
                chunk.groups.push((group, log.state()));
                chunk.bytes += GROUP_BYTES;
            }
        }
        chunk
    }

    /// Encodes a chunk that reflects all batches up to `as_of`.
    pub(crate) fn fill(&self, chunk: &Chunk, as_of: Mark, open: &mut Builder, batch: &mut [u8]) {
        let Anchor { from, id } = self.anchor;
        let (number, place) = (GroupId(id), LogId::new(Term(as_of.0), Index(from.0)));
        if chunk.segments > 0 {
            let items = &self.live[self.listed..self.listed + chunk.segments];
            let data = bytemuck::cast_slice(items);
            open.push_record(batch, number, place, RecordKind::CheckpointSegments, data);
        }
        for (group, state) in &chunk.groups {
            let (at, data) = (LogId::new(Term(id), Index(as_of.0)), bytemuck::bytes_of(state));
            open.push_record(batch, *group, at, RecordKind::CheckpointGroup, data);
        }
        if chunk.end {
            let groups = self.groups + chunk.groups.len() as u64;
            let end = CheckpointEnd { segments: self.live.len() as u64, groups };
            let data = bytemuck::bytes_of(&end);
            open.push_record(batch, number, place, RecordKind::CheckpointEnd, data);
        }
    }

    /// Records that a chunk was appended with the mark `at`.
    pub(crate) fn wrote(&mut self, chunk: &Chunk, at: Mark) {
        self.listed += chunk.segments;
        self.groups += chunk.groups.len() as u64;
        self.ended = chunk.end;
        self.written = at;
    }
}
