//! The in-memory index of durable entries: an eight-byte location per entry, run-length encoded
//! terms, and the indexes of configuration changes.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::hint::black_box;

use raft_core::{EntryKind, GroupId, Index};

use crate::batch::records;
use crate::op::{Mark, NUMBER_END};
use crate::record::{BatchHeader, GroupState, PURGE_RESTART, RecordHeader, RecordKind};
use crate::relocate::Relocation;

mod group;
mod places;
mod usage;

use group::Appended;
pub use group::GroupLog;
pub(crate) use group::Restored;
pub use usage::Live;
use usage::Usage;

/// The indexes of more groups are unlikely to stay in the CPU cache.
const CACHED_GROUPS: usize = 256;
/// The number of groups that are loaded into the CPU cache together.
const LOADED_AT_ONCE: usize = 32;
/// Marks a data length that does not fit in a [`Place`] and must be read from the record header.
const LEN_UNKNOWN: u32 = 0xFF_FFFF;

/// The location of a record: the segment slot (16 bits), the offset in units of eight bytes (24
/// bits) and the data length (24 bits).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place(u64);

impl Place {
    pub(crate) fn new(slot: u16, offset: u64, data_len: u32) -> Self {
        debug_assert!(
            offset.is_multiple_of(8) && offset / 8 < 1 << 24,
            "a segment has at most 128 MiB"
        );
        Self(u64::from(slot) << 48 | (offset / 8) << 24 | u64::from(data_len.min(LEN_UNKNOWN)))
    }

    /// Returns the slot of the segment.
    #[must_use]
    pub const fn slot(self) -> u16 {
        (self.0 >> 48) as u16
    }

    /// Returns the offset of the record header in the segment, in bytes.
    #[must_use]
    pub const fn offset(self) -> u64 {
        (self.0 >> 24 & 0xFF_FFFF) * 8
    }

    /// Returns the data length in bytes, or `None` if it is too large and must be read from the
    /// record header.
    #[must_use]
    pub const fn data_len(self) -> Option<u32> {
        let len = (self.0 & 0xFF_FFFF) as u32;
        if len == LEN_UNKNOWN { None } else { Some(len) }
    }

    pub(crate) const fn bits(self) -> u64 {
        self.0
    }

    /// Returns the data length in bytes, saturating at [`LEN_UNKNOWN`].
    pub(crate) const fn data_len_min(self) -> u32 {
        (self.0 & 0xFF_FFFF) as u32
    }
}

/// Why a record cannot be applied to the index. Its group's state is then undefined, and the WAL
/// fails to open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexError {
    /// Entries between `expected` and `found` are missing.
    Hole {
        /// Offset of the record in the batch, in bytes.
        offset: usize,
        /// The group.
        group: GroupId,
        /// The expected index.
        expected: Index,
        /// The index found.
        found: Index,
    },
    /// An entry listed in a checkpoint is in no segment.
    Lost {
        /// The group.
        group: GroupId,
        /// The index.
        index: Index,
    },
    /// The record kind or entry kind is unknown to this version.
    Unknown {
        /// Offset of the record in the batch, in bytes.
        offset: usize,
        /// The kind.
        kind: u8,
    },
}

/// Hashes an ID with one multiplication. IDs are trusted, so hash flooding is not a concern.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct IdHasher(u64);

#[doc(hidden)]
pub type IdHash = BuildHasherDefault<IdHasher>;

impl Hasher for IdHasher {
    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(self.0 ^ u64::from(byte));
        }
    }

    #[inline]
    fn write_u64(&mut self, id: u64) {
        let product = u128::from(id ^ 0x9E37_79B9_7F4A_7C15) * 0xA076_1D64_78BD_642F;
        self.0 = (product >> 64) as u64 ^ product as u64;
    }
}

/// The index of all groups in a WAL.
#[derive(Debug, Default)]
pub struct LogIndex {
    /// Boxed, because the table has spare capacity and is copied when it grows.
    groups: HashMap<GroupId, Box<GroupLog>, IdHash>,
    usage: Usage,
    /// The groups created since [`LogIndex::watch`]; `None` while not watching.
    created: Option<Vec<GroupId>>,
}

impl LogIndex {
    /// Returns the log of a group, or `None` if the group was never written or has been deleted.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<&GroupLog> {
        self.groups.get(&group).map(|log| &**log)
    }

    /// Iterates over all groups, in arbitrary order.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &GroupLog)> {
        self.groups.iter().map(|(&group, log)| (group, &**log))
    }

    /// Returns the live data in the segment at `slot`.
    #[must_use]
    pub fn live(&self, slot: u16) -> Live {
        self.usage.of(slot)
    }

    /// Returns the live data in all segments.
    #[must_use]
    pub(crate) const fn live_total(&self) -> Live {
        self.usage.total()
    }

    /// Returns the memory usage of the index, in bytes.
    #[must_use]
    pub(crate) fn bytes(&self) -> u64 {
        let slots = self.groups.capacity() * size_of::<(GroupId, Box<GroupLog>)>();
        let heaps: usize =
            self.groups.values().map(|log| size_of_val(&**log) + log.heap_bytes()).sum();
        (slots + heaps) as u64
    }

    /// Returns whether a group will exist once all appends are durable.
    #[must_use]
    pub(crate) fn is_appended(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|log| !log.appended.absent)
    }

    /// Returns a group's first and next index, including appends that are not durable yet.
    #[must_use]
    #[inline]
    pub fn appended(&self, group: GroupId) -> (Index, Index) {
        let end = self.groups.get(&group).map(|log| log.appended);
        end.map_or((Index(1), Index(1)), |end| (end.first, end.next))
    }

    /// Sets a group's first and next index after an append.
    #[inline]
    pub(crate) fn set_appended(&mut self, group: GroupId, first: Index, next: Index) {
        let appended = Appended { first, next, absent: false };
        match self.groups.get_mut(&group) {
            Some(log) => log.appended = appended,
            None => self.insert(group, appended),
        }
    }

    /// Records the append of `first..next`, if that continues the log. Returns whether it does.
    #[inline(always)]
    pub(crate) fn extend(&mut self, group: GroupId, first: Index, next: Index) -> bool {
        let Some(log) = self.groups.get_mut(&group) else { return false };
        let continues = first == log.appended.next && !log.appended.absent;
        if continues {
            log.appended.next = next;
        }
        continues
    }

    #[cold]
    fn insert(&mut self, group: GroupId, appended: Appended) {
        self.created.iter_mut().for_each(|created| created.push(group));
        self.groups.entry(group).or_default().appended = appended;
    }

    /// Returns all groups, and starts tracking new ones for [`LogIndex::take_created`].
    pub(crate) fn watch(&mut self) -> Vec<GroupId> {
        self.created = Some(Vec::new());
        self.groups.keys().copied().collect()
    }

    /// Returns the next group created since [`LogIndex::watch`].
    pub(crate) fn take_created(&mut self) -> Option<GroupId> {
        self.created.as_mut()?.pop()
    }

    /// Stops tracking new groups.
    pub(crate) fn unwatch(&mut self) {
        self.created = None;
    }

    /// Returns the number of groups.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.groups.len()
    }

    /// Records that the append with `mark` replaces entries of the group or deletes it.
    pub(crate) fn set_changed(&mut self, group: GroupId, mark: Mark) {
        if let Some(log) = self.groups.get_mut(&group) {
            log.changed = mark;
        }
    }

    /// Returns whether the entry is still at this location, and no append after `durable` replaces
    /// entries of its group or deletes it.
    pub(crate) fn can_relocate(&self, what: &Relocation, durable: Mark) -> bool {
        self.groups.get(&what.group).is_some_and(|log| {
            let here = log.place(what.id.index) == Some(what.place);
            here && log.term(what.id.index) == Some(what.id.term) && log.changed <= durable
        })
    }

    /// Records that the deletion of a group has been appended.
    pub(crate) fn set_deleted(&mut self, group: GroupId) {
        if let Some(log) = self.groups.get_mut(&group) {
            log.appended = Appended { first: Index(1), next: Index(1), absent: true };
        }
    }

    /// Indexes a durable batch at `offset` of the segment in `slot`. The same rules apply to a
    /// newly written batch and to one verified by recovery.
    ///
    /// # Errors
    /// [`IndexError`] if a record does not continue its group's log, or has an unknown kind.
    pub(crate) fn apply(&mut self, slot: u16, offset: u64, batch: &[u8]) -> Result<(), IndexError> {
        let seq = BatchHeader::read(batch).map_or(0, |header| header.batch_seq);
        if self.groups.len() > CACHED_GROUPS {
            self.load_logs(batch);
        }
        // The group of the previous record, if that was a command.
        let mut current: Option<(u64, &mut GroupLog)> = None;
        // The commands that `usage` does not count yet.
        let mut added = Live::default();
        for (at, head, data) in records(batch) {
            let place = Place::new(slot, offset + at as u64, head.data_len);
            if head.kind == RecordKind::Entry as u8 && head.flags == EntryKind::Normal as u8 {
                if current.as_ref().is_none_or(|(group, _)| *group != head.group) {
                    current = self
                        .groups
                        .get_mut(&GroupId(head.group))
                        .map(|log| (head.group, &mut **log));
                }
                if current.as_mut().is_some_and(|(_, log)| log.push_next(head.id(), place)) {
                    added.add(Live::of(place));
                    continue;
                }
            }
            current = None;
            self.usage.add_all(slot, std::mem::take(&mut added));
            self.apply_record(Mark(seq), at, &head, data, place)?;
        }
        self.usage.add_all(slot, added);
        Ok(())
    }

    /// Reads the memory that the records of a batch change. Each pass follows one pointer in many
    /// groups, so that their cache misses overlap.
    fn load_logs(&self, batch: &[u8]) {
        let mut previous = None;
        let mut groups = records(batch)
            .map(|(_, head, _)| GroupId(head.group))
            .filter(|group| previous.replace(*group) != Some(*group));
        loop {
            let (mut logs, mut count) = ([None; LOADED_AT_ONCE], 0);
            for (log, group) in logs.iter_mut().zip(groups.by_ref()) {
                (*log, count) = (self.group(group), count + 1);
            }
            let logs = logs[..count].iter().flatten();
            black_box(logs.clone().fold(0, |all, log| all ^ log.hot_word()));
            black_box(logs.fold(0, |all, log| all ^ log.place_word()));
            if count < LOADED_AT_ONCE {
                return;
            }
        }
    }

    /// Applies one record of the batch `seq`.
    pub(crate) fn apply_record(
        &mut self,
        seq: Mark,
        offset: usize,
        head: &RecordHeader,
        data: &[u8],
        place: Place,
    ) -> Result<(), IndexError> {
        let group = GroupId(head.group);
        let unknown = IndexError::Unknown { offset, kind: head.kind };
        let kind = RecordKind::from_u8(head.kind).ok_or(unknown)?;
        match kind {
            RecordKind::Delete => {
                self.delete(group, seq);
                return Ok(());
            }
            // Checkpoint records only repeat what is already indexed.
            RecordKind::CheckpointSegments
            | RecordKind::CheckpointGroup
            | RecordKind::CheckpointEnd => return Ok(()),
            RecordKind::RelocEntry => {
                if let Some(log) = self.groups.get_mut(&group) {
                    log.relocate(head.id(), place, &mut self.usage);
                }
                return Ok(());
            }
            RecordKind::Entry | RecordKind::GroupState | RecordKind::Purge => {}
        }
        let hole = |expected, found| IndexError::Hole { offset, group, expected, found };
        let (log, usage) = (self.groups.entry(group).or_default(), &mut self.usage);
        let id = head.id();
        match kind {
            RecordKind::Entry => {
                let kind = head.entry_kind().ok_or(unknown)?;
                log.push(id, kind, place, usage).map_err(|expected| hole(expected, id.index))
            }
            RecordKind::GroupState => {
                let state = GroupState::read(data).ok_or(unknown)?;
                log.hard = state.hard_state();
                let (first, last) = (Index(state.first_index), Index(state.last_index));
                if first != log.first() {
                    return Err(hole(first, log.first()));
                }
                if last != log.last() { Err(hole(last, log.last())) } else { Ok(()) }
            }
            RecordKind::Purge if id.index.0 >= NUMBER_END => Err(hole(log.last(), id.index)),
            RecordKind::Purge if head.flags == PURGE_RESTART => {
                log.restart(id.index.0 + 1, id.term.0, usage);
                Ok(())
            }
            RecordKind::Purge if head.flags != 0 => Err(unknown),
            RecordKind::Purge if id.index > log.last() => Err(hole(log.last(), id.index)),
            RecordKind::Purge => {
                if id.index >= log.first() {
                    log.purge(id.index, usage);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Applies a deletion in the batch `seq`. The group is removed, unless it was appended to
    /// afterwards, in which case its log is reset. A group with another deletion pending is also
    /// kept, so that compaction can see that deletion.
    fn delete(&mut self, group: GroupId, seq: Mark) {
        let Some(log) = self.groups.get_mut(&group) else { return };
        let (appended, changed) = (log.appended, log.changed);
        log.restart(1, 0, &mut self.usage);
        **log = GroupLog::default();
        (log.appended, log.changed) = (appended, changed);
        if appended.absent && changed <= seq {
            self.groups.remove(&group);
        }
    }

    /// Inserts a group as restored from a checkpoint.
    pub(crate) fn restore(&mut self, group: GroupId, found: &Restored) {
        let log = GroupLog::restored(found, &mut self.usage);
        self.groups.insert(group, Box::new(log));
    }

    /// Removes groups that have no state. A checkpoint also lists groups whose first append was not
    /// durable yet.
    pub(crate) fn forget_blank(&mut self) {
        self.groups.retain(|_, log| !log.is_blank());
    }

    /// Ends recovery by setting each group's appended range to its durable range.
    pub(crate) fn settle(&mut self) {
        for log in self.groups.values_mut() {
            log.reset_appended();
        }
    }
}

#[cfg(test)]
mod tests;
