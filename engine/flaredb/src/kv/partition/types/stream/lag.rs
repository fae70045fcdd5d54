//! Counts the entries that a consumer group has read and has yet to read, with Redis's results.
//!
//! The counts include deleted entries, so a deletion in the unread part can make them unknown.

use super::groups::Group;
use super::store::{self, Entry};
use crate::kv::partition::types::Pages;
use crate::rdb::{StreamId, StreamMetadata};

/// The facts about a stream from which the counts follow.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    len: u64,
    /// Zero if the stream is empty.
    first_id: StreamId,
    metadata: StreamMetadata,
}

impl Extent {
    pub(super) fn of<'a>(stream: impl Pages<'a>) -> Self {
        let first_id = store::get(stream, 0).map_or(StreamId::MIN, Entry::id);
        Self { len: store::len(stream), first_id, metadata: store::metadata(stream) }
    }

    /// Moves a group to the next entry of the stream, which has this ID.
    pub(super) fn advance(self, group: &mut Group, id: StreamId) {
        let is_consecutive = group.last_id >= self.first_id && !self.has_gap_from(group.last_id);
        group.entries_read = match group.entries_read {
            Some(read) if is_consecutive => Some(read + 1),
            _ => self.added_until(id),
        };
        group.last_id = id;
    }

    /// Returns the number of entries after the group's last one, if it is known.
    pub(super) fn lag(self, group: Group) -> Option<u64> {
        if self.len == 0 || group.last_id.max(self.metadata.max_deleted_id) < self.first_id {
            return Some(self.len);
        }
        let counted = group.entries_read.filter(|_| !self.has_gap_from(group.last_id));
        let read = counted.or_else(|| self.added_until(group.last_id))?;
        Some(self.metadata.entries_added.saturating_sub(read))
    }

    /// Whether an entry with this ID or a higher one was deleted.
    fn has_gap_from(self, id: StreamId) -> bool {
        let deleted = self.metadata.max_deleted_id;
        deleted != StreamId::MIN && deleted >= id
    }

    /// Returns the number of entries ever added up to `id`. It is known only at the stream's ends.
    fn added_until(self, id: StreamId) -> Option<u64> {
        let StreamMetadata { last_id, max_deleted_id, entries_added } = self.metadata;
        if id == last_id {
            return Some(entries_added);
        }
        let is_at_start = id <= self.first_id
            && max_deleted_id < self.first_id
            && (id == StreamId::MIN || id >= max_deleted_id);
        is_at_start.then(|| entries_added - self.len + u64::from(id == self.first_id))
    }
}
