//! Rebuilds the index from a checkpoint and the records before and after it.
//!
//! Up to the batch `as_of` of a group's checkpoint record, only the newest copy of each entry in
//! the recorded range matters, because the checkpoint reflects all other records. Every later
//! record takes full effect.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use raft_core::{EntryKind, GroupId, Index};

use super::scan::VerifiedBatch;
use crate::batch::records;
use crate::error::OpenError;
use crate::index::{IdHash, IndexError, LogIndex, Place, Restored};
use crate::op::{Mark, NUMBER_END, SegmentId};
use crate::record::{
    CheckpointEnd, GroupState, LiveSegment, RecordHeader, RecordKind, record_bytes,
};
use crate::segment::Anchor;

/// A group's checkpoint record, and the entries found for it so far.
struct Target {
    as_of: u64,
    found: Restored,
}

/// The collected chunks of a checkpoint.
pub(super) struct CheckpointChunks {
    anchor: Anchor,
    pub(super) live: Vec<LiveSegment>,
    groups: BTreeMap<GroupId, (u64, GroupState)>,
    records: u64,
    /// The `as_of` of the end record. Unlisted groups do not exist as of that batch.
    end: Option<u64>,
}

impl CheckpointChunks {
    pub(super) fn new(anchor: Anchor) -> Self {
        Self { anchor, live: Vec::new(), groups: BTreeMap::new(), records: 0, end: None }
    }

    /// Collects the checkpoint's records from a batch.
    pub(super) fn collect(&mut self, batch: &[u8]) -> Result<(), IndexError> {
        for (offset, head, data) in records(batch) {
            let unknown = IndexError::Unknown { offset, kind: head.kind };
            match RecordKind::from_u8(head.kind) {
                Some(RecordKind::CheckpointGroup) if head.term == self.anchor.id => {
                    let state = GroupState::read(data).ok_or(unknown)?;
                    self.groups.insert(GroupId(head.group), (head.index, state));
                    self.records += 1;
                }
                Some(RecordKind::CheckpointSegments) if head.group == self.anchor.id => {
                    let items = data.chunks(size_of::<LiveSegment>());
                    let item = bytemuck::try_pod_read_unaligned;
                    let items: Result<Vec<LiveSegment>, _> = items.map(item).collect();
                    self.live.extend(items.map_err(|_| unknown)?);
                }
                Some(RecordKind::CheckpointEnd) if head.group == self.anchor.id => {
                    let end: CheckpointEnd =
                        bytemuck::try_pod_read_unaligned(data).map_err(|_| unknown)?;
                    let whole = end.segments == self.live.len() as u64
                        && end.groups == self.records
                        && self.live.is_sorted_by(|a, b| a.segment_id < b.segment_id)
                        && self.live.last().is_none_or(|l| l.segment_id < self.anchor.from.0);
                    self.end = whole.then_some(head.term);
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.end.is_some()
    }
}

/// Returns the newest checkpoint that ends in `batch`.
pub(super) fn last_end(batch: &[u8]) -> Option<Anchor> {
    let is_end = |head: &RecordHeader| head.kind == RecordKind::CheckpointEnd as u8;
    let ends = records(batch).filter(|(_, head, _)| is_end(head));
    ends.last().map(|(_, head, _)| Anchor { from: SegmentId(head.index), id: head.group })
}

/// The state of the replay.
#[derive(Default)]
pub(super) struct Replay {
    pub(super) index: LogIndex,
    /// The groups in the checkpoint; `None` once a group has been restored to the index.
    targets: HashMap<GroupId, Option<Target>, IdHash>,
    /// The groups that have not been restored yet.
    open: BTreeSet<GroupId>,
    end: u64,
}

impl Replay {
    /// Starts from a checkpoint, in a WAL of at most `bytes` bytes.
    pub(super) fn new(chunks: CheckpointChunks, bytes: u64) -> Result<Self, OpenError> {
        let refused = OpenError::Checkpoint { segment: chunks.anchor.from };
        // Bound allocations by the size of the WAL, whatever the records claim.
        let mut room = bytes / record_bytes(0) as u64;
        let (mut targets, mut open) = (HashMap::default(), BTreeSet::new());
        for (group, (as_of, state)) in chunks.groups {
            let next = state.last_index.wrapping_add(1);
            let len = next.checked_sub(state.first_index).filter(|len| *len <= room);
            let is_valid = (1..NUMBER_END).contains(&state.first_index) && next <= NUMBER_END;
            let Some(len) = len.filter(|_| is_valid) else { return Err(refused) };
            room -= len;
            let (places, terms) = (vec![0; len as usize], vec![0; len as usize]);
            let found = Restored { state, places, terms, confs: BTreeSet::new() };
            targets.insert(group, Some(Target { as_of, found }));
            open.insert(group);
        }
        let end = chunks.end.ok_or(refused)?;
        Ok(Self { targets, open, end, ..Self::default() })
    }

    /// Replays a batch of the segment in `slot`.
    pub(super) fn batch(&mut self, slot: u16, batch: &VerifiedBatch<'_>) -> Result<(), IndexError> {
        if batch.seq > self.end {
            self.restore_groups()?;
            return self.index.apply(slot, batch.offset, batch.bytes);
        }
        for (at, head, data) in records(batch.bytes) {
            let place = Place::new(slot, batch.offset + at as u64, head.data_len);
            self.record(batch.seq, at, &head, data, place)?;
        }
        Ok(())
    }

    fn record(
        &mut self,
        seq: u64,
        at: usize,
        head: &RecordHeader,
        data: &[u8],
        place: Place,
    ) -> Result<(), IndexError> {
        let unknown = IndexError::Unknown { offset: at, kind: head.kind };
        let kind = RecordKind::from_u8(head.kind).ok_or(unknown)?;
        match kind {
            RecordKind::CheckpointSegments
            | RecordKind::CheckpointGroup
            | RecordKind::CheckpointEnd => return Ok(()),
            _ => {}
        }
        let group = GroupId(head.group);
        // A group that is not in the checkpoint has been deleted.
        let Some(target) = self.targets.get_mut(&group) else { return Ok(()) };
        match target {
            Some(target) if seq <= target.as_of => target.take(kind, head, place).ok_or(unknown),
            Some(_) => {
                self.restore_group(group)?;
                self.index.apply_record(Mark(seq), at, head, data, place)
            }
            None => self.index.apply_record(Mark(seq), at, head, data, place),
        }
    }

    fn restore_group(&mut self, group: GroupId) -> Result<(), IndexError> {
        self.open.remove(&group);
        let target = self.targets.get_mut(&group).and_then(Option::take);
        let Some(Target { found, .. }) = target else { return Ok(()) };
        if let Some(lost) = found.places.iter().position(|&place| place == 0) {
            let index = Index(found.state.first_index + lost as u64);
            return Err(IndexError::Lost { group, index });
        }
        self.index.restore(group, &found);
        Ok(())
    }

    /// Restores all remaining groups. Call it once all batches covered by the checkpoint are seen.
    pub(super) fn restore_groups(&mut self) -> Result<(), IndexError> {
        while let Some(&group) = self.open.first() {
            self.restore_group(group)?;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> LogIndex {
        if self.end > 0 {
            self.index.forget_blank();
        }
        self.index.settle();
        self.index
    }
}

impl Target {
    /// Records the newest copy of an entry in the recorded range. `None` for an unknown entry kind.
    fn take(&mut self, kind: RecordKind, head: &RecordHeader, place: Place) -> Option<()> {
        if !matches!(kind, RecordKind::Entry | RecordKind::RelocEntry) {
            return Some(());
        }
        let found = &mut self.found;
        let at = head.index.checked_sub(found.state.first_index);
        let at = at.and_then(|at| usize::try_from(at).ok());
        let kind = head.entry_kind()?;
        let Some(at) = at.filter(|&at| at < found.places.len()) else { return Some(()) };
        (found.places[at], found.terms[at]) = (place.bits(), head.term);
        match kind {
            EntryKind::ConfChange => found.confs.insert(head.index),
            _ => found.confs.remove(&head.index),
        };
        Some(())
    }
}
