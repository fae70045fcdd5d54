//! The data of ACL LOG: the recent refusals of one node.

use std::collections::VecDeque;

use super::Reason;

/// A refusal that repeats one of the latest entries within this time only raises its count.
const GROUPING_MS: u64 = 60_000;
const GROUPING_ENTRIES: usize = 10;
/// Longer names are cut, because clients choose them.
const NAME_BYTES_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) reason: Reason,
    /// `toplevel`, `multi` or `lua`.
    pub(crate) context: &'static str,
    /// The name of the command, key or channel.
    pub(crate) object: Vec<u8>,
    pub(crate) username: Vec<u8>,
}

impl Refusal {
    pub(crate) fn new(reason: Reason, context: &'static str, object: &[u8], user: &[u8]) -> Self {
        let cut = |name: &[u8]| name[..name.len().min(NAME_BYTES_MAX)].to_vec();
        Self { reason, context, object: cut(object), username: cut(user) }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) refusal: Refusal,
    pub(crate) id: u64,
    pub(crate) count: u64,
    /// The latest client's line in CLIENT LIST.
    pub(crate) client: String,
    pub(crate) created_ms: u64,
    pub(crate) updated_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Log {
    /// The latest first.
    entries: VecDeque<Entry>,
    next_id: u64,
}

impl Log {
    /// Adds a refusal, and keeps the latest `length` entries.
    pub(crate) fn add(&mut self, refusal: Refusal, client: String, now_ms: u64, length: usize) {
        let is_same =
            |it: &Entry| it.refusal == refusal && it.updated_ms.abs_diff(now_ms) <= GROUPING_MS;
        let place = self.entries.iter().take(GROUPING_ENTRIES).position(is_same);
        let (id, count, created_ms) = match place.and_then(|place| self.entries.remove(place)) {
            Some(earlier) => (earlier.id, earlier.count + 1, earlier.created_ms),
            None => (self.next_id, 1, now_ms),
        };
        self.next_id = self.next_id.max(id + 1);
        let entry = Entry { refusal, id, count, client, created_ms, updated_ms: now_ms };
        self.entries.push_front(entry);
        self.entries.truncate(length);
    }

    pub(crate) fn latest(&self, count: usize) -> Vec<Entry> {
        self.entries.iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }
}
