//! Frees corrupt segments while the WAL is open, so that the next recovery does not need them.
//!
//! The readable live entries are copied, as in compaction. The host is then asked to purge the
//! rest, and a checkpoint frees the segment as soon as it has no live entry.

use raft_core::{GroupId, Index};

use super::Log;
use crate::op::SegmentId;
use crate::relocate::Sweep;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    CopyDue,
    Copying,
    /// The entries that were not copied have been reported.
    Reported,
}

/// The corrupt segments that have not been freed yet.
#[derive(Debug, Default)]
pub(super) struct Retiring {
    /// Their slots, in ascending order.
    slots: Vec<u16>,
    phase: Phase,
    /// The groups with entries that were not copied, and the last such entry of each.
    stranded: Vec<(GroupId, Index)>,
}

impl Retiring {
    /// Forgets a freed slot. Returns whether its segment was corrupt.
    pub(super) fn remove(&mut self, slot: u16) -> bool {
        self.slots.binary_search(&slot).map(|at| self.slots.remove(at)).is_ok()
    }
}

impl Log {
    /// See [`crate::Wal::retire_segment`].
    pub(crate) fn retire_segment(&mut self, segment: SegmentId) {
        let Some(slot) = self.table.slot_of(segment) else { return };
        if let Err(at) = self.retiring.slots.binary_search(&slot) {
            self.retiring.slots.insert(at, slot);
        }
        self.retiring.phase = Phase::CopyDue;
        self.writer.switch_from_corrupt(segment);
    }

    /// See [`crate::Wal::take_stranded`].
    pub(crate) fn take_stranded(&mut self) -> Option<(GroupId, Index)> {
        self.retiring.stranded.pop()
    }

    /// Takes the next step towards freeing the corrupt segments.
    pub(super) fn advance_retiring(&mut self) {
        let is_sealed = |slot: &u16| self.segment(*slot).is_some_and(|s| self.writer.is_sealed(s));
        if self.retiring.slots.is_empty() || !self.retiring.slots.iter().all(is_sealed) {
            return;
        }
        if self.has_empty_corrupt_segment() {
            self.begin_checkpoint(self.writer.tail().segment);
        }
        if self.sweep.is_some() {
            return;
        }
        let live: u64 = self.retiring.slots.iter().map(|slot| self.index.live(*slot).bytes).sum();
        match self.retiring.phase {
            // Copies must not use up the reserve of a full disk.
            Phase::CopyDue if live > 0 && !self.writer.is_full_disk() => {
                let groups = self.index.groups().map(|(id, _)| id).collect();
                self.sweep = Some(Sweep::new(self.retiring.slots.clone(), groups, false));
                self.retiring.phase = Phase::Copying;
            }
            Phase::CopyDue | Phase::Copying => {
                self.retiring.stranded = if live > 0 { self.stranded() } else { Vec::new() };
                self.retiring.phase = Phase::Reported;
            }
            Phase::Reported => {}
        }
    }

    /// Whether a checkpoint would free a corrupt segment.
    pub(super) fn has_empty_corrupt_segment(&self) -> bool {
        let is_empty = |slot: u16| self.index.live(slot).entries == 0;
        !self.retiring.slots.is_empty()
            && self.table.sealed().any(|(s, _)| self.retiring.slots.contains(&s) && is_empty(s))
    }

    /// Scans the whole index for the last entry of each group in a corrupt segment.
    fn stranded(&self) -> Vec<(GroupId, Index)> {
        let last_of = |(group, log): (GroupId, &crate::index::GroupLog)| {
            let is_stranded = |index: &Index| {
                log.place(*index).is_some_and(|place| self.retiring.slots.contains(&place.slot()))
            };
            let last = (log.first().0..=log.last().0).rev().map(Index).find(is_stranded)?;
            Some((group, last))
        };
        self.index.groups().filter_map(last_of).collect()
    }
}
