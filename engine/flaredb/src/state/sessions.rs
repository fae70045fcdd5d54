//! The sessions under which a core numbers the writes that it forwards, so that it can
//! [resend](crate::kv::resend) them. It has one per group that it has written to recently.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use engine::{GroupId, NodeId};

use super::Server;
use crate::kv::resend::Sequence;
use crate::kv::session_number;
use crate::slots::slot_of;
use crate::sync::lock;

/// The bits of a session ID that come from the node's ID.
const NODE_BITS: u32 = 8;
/// Sessions are replaced at this age. A group may take one that is an hour old for expired.
const AGE_MS_MAX: u64 = 1_800_000;
/// A write that waits keeps the later replies in the group. At this size, a new session begins.
const HELD_BYTES_MAX: usize = 1 << 20;
/// An idle session acknowledges its replies if they have this many bytes.
const IDLE_BYTES_MAX: usize = 64 << 10;
/// The memory that a group needs for a cached reply beyond its bytes.
const REPLY_OVERHEAD_BYTES: usize = 64;

/// The keys and numbers of the fences that are due to acknowledge replies.
type Acknowledgements = Arc<Mutex<Vec<(Bytes, Sequence)>>>;

/// The sessions of a core.
#[derive(Debug, Default)]
pub(super) struct NodeSessions {
    since_ms: u64,
    /// The current one of each group number. The leases keep the earlier ones.
    by_group: BTreeMap<u64, Arc<Mutex<Window>>>,
    due: Acknowledgements,
}

/// The writes of a session from the oldest one in flight on.
#[derive(Debug, Default)]
struct Window {
    session: u64,
    first: u64,
    /// The size of each reply. `None` while the write is in flight.
    replies: VecDeque<Option<usize>>,
    /// The sum of these sizes.
    held_bytes: usize,
    /// The size of the replies before `first` that no request has acknowledged yet.
    unacknowledged_bytes: usize,
    due: Acknowledgements,
}

/// The number of a write in flight. Dropping it lets the session acknowledge the reply.
#[derive(Debug)]
pub(crate) struct Lease {
    window: Arc<Mutex<Window>>,
    sequence: Sequence,
    key: Bytes,
    reply_bytes: usize,
}

impl Server {
    /// Returns a new session ID: the time, a counter and the low bits of the node's ID.
    pub(crate) fn new_session(&self, unix_ms: u64, node: NodeId) -> u64 {
        // Nodes with the same low bits start their counters far apart.
        let start = (node.0 >> NODE_BITS).wrapping_mul(0x9e37_79b9);
        let counter = self.sessions.fetch_add(1, Relaxed).wrapping_add(start);
        session_number(unix_ms, counter << NODE_BITS | node.0 & ((1 << NODE_BITS) - 1))
    }

    /// Numbers a write that `shard` forwards. `key` locates its session.
    pub(crate) fn lease(&self, shard: usize, key: Bytes, node: NodeId, unix_ms: u64) -> Lease {
        let NodeSessions { since_ms, by_group, due } = &mut *lock(&self.core(shard).sessions);
        if unix_ms.abs_diff(*since_ms) > AGE_MS_MAX {
            (*since_ms, *by_group) = (unix_ms, BTreeMap::new());
        }
        let open = || {
            let (session, due) = (self.new_session(unix_ms, node), Arc::clone(due));
            Arc::new(Mutex::new(Window { session, due, ..Window::default() }))
        };
        let group = self.slot_table().group_of(slot_of(&key));
        let window = by_group.entry(group.number()).or_insert_with(open);
        if lock(window).held_bytes >= HELD_BYTES_MAX {
            *window = open();
        }
        let sequence = lock(window).next();
        Lease { window: Arc::clone(window), sequence, key, reply_bytes: 0 }
    }

    /// Returns the entries that `shard` must forward to free large replies, each with its group.
    pub(crate) fn take_acknowledgements(&self, shard: usize, stamp: u64) -> Vec<(GroupId, Bytes)> {
        let due = std::mem::take(&mut *lock(&lock(&self.core(shard).sessions).due));
        let group_of = |key: &[u8]| self.slot_table().group_of(slot_of(key));
        due.iter().map(|(key, sequence)| (group_of(key), sequence.fence(key, stamp))).collect()
    }
}

impl Window {
    fn next(&mut self) -> Sequence {
        let write = self.first + self.replies.len() as u64;
        self.replies.push_back(None);
        self.unacknowledged_bytes = 0;
        Sequence { session: self.session, write, first: self.first }
    }

    fn end(&mut self, sequence: Sequence, key: &[u8], reply_bytes: usize) {
        let bytes = REPLY_OVERHEAD_BYTES + reply_bytes;
        self.replies[(sequence.write - self.first) as usize] = Some(bytes);
        self.held_bytes += bytes;
        while let Some(&Some(bytes)) = self.replies.front() {
            self.replies.pop_front();
            self.first += 1;
            self.held_bytes -= bytes;
            self.unacknowledged_bytes += bytes;
        }
        if self.replies.is_empty() && self.unacknowledged_bytes >= IDLE_BYTES_MAX {
            self.unacknowledged_bytes = 0;
            let sequence = Sequence { first: self.first, ..sequence };
            lock(&self.due).push((Bytes::copy_from_slice(key), sequence));
        }
    }
}

impl Lease {
    /// Encodes the write under this number.
    pub(crate) fn wrap(&self, entry: &[u8]) -> Bytes {
        self.sequence.wrap(entry)
    }

    /// Returns the slot and the entry of the write's fence.
    pub(crate) fn fence(&self, stamp: u64) -> (u16, Bytes) {
        (slot_of(&self.key), self.sequence.fence(&self.key, stamp))
    }

    pub(crate) fn sequence(&self) -> Sequence {
        self.sequence
    }

    /// Notes the size of the write's reply.
    pub(crate) fn note_reply(&mut self, reply_bytes: usize) {
        self.reply_bytes = reply_bytes;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        lock(&self.window).end(self.sequence, &self.key, self.reply_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::Settings;

    #[test]
    fn a_write_that_waits_holds_a_bounded_size_of_replies_until_it_is_dropped() {
        let server = Server::new(Settings::for_tests());
        let lease = || server.lease(0, Bytes::from_static(b"k"), NodeId(1), 1);
        let stuck = lease();
        let Sequence { session, .. } = stuck.sequence;
        for write in 1..=2 {
            let mut later = lease();
            assert_eq!(later.sequence, Sequence { session, write, first: 0 });
            later.note_reply(HELD_BYTES_MAX / 2);
        }
        assert_ne!(lease().sequence.session, session);
        assert_eq!(lease().sequence.first, 1);
        assert_eq!(server.take_acknowledgements(0, 1), []);
        drop(stuck);
        let fence = Sequence { session, write: 0, first: 3 }.fence(b"k", 1);
        assert_eq!(server.take_acknowledgements(0, 1)[0].1, fence);
    }
}
