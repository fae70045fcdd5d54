//! The sessions under which a core numbers the writes that it forwards, so that it can
//! [resend](crate::kv::resend) them. It has one per group that it has written to recently.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use engine::{GroupId, NodeId};

use super::Server;
use crate::kv::resend::Sequence;
use crate::kv::session_number;
use crate::sync::lock;

/// The bits of a session ID that come from the node's ID.
const NODE_BITS: u32 = 8;
/// Sessions are replaced at this age. A group may take one that is an hour old for expired.
const AGE_MS_MAX: u64 = 1_800_000;
/// A write that waits keeps the later replies in the group. After so many, a new session begins.
const WINDOW_MAX: usize = 4096;
/// An idle session acknowledges its replies if they have this many bytes.
const IDLE_BYTES_MAX: usize = 64 << 10;
/// What a group needs for a cached reply beyond its bytes.
const REPLY_OVERHEAD_BYTES: usize = 64;

/// The current sessions of a core, by group number.
#[derive(Debug, Default)]
pub(super) struct NodeSessions {
    since_ms: u64,
    by_group: BTreeMap<u64, Arc<Mutex<Window>>>,
}

/// The writes of a session from the oldest one in flight on.
#[derive(Debug)]
struct Window {
    session: u64,
    first: u64,
    /// The size of each reply. `None` while the write is in flight.
    replies: VecDeque<Option<usize>>,
    /// The size of the replies before `first` that no request has acknowledged yet.
    unacknowledged_bytes: usize,
}

/// The number of a write in flight. Dropping it lets later writes acknowledge the reply.
#[derive(Debug)]
pub(crate) struct Lease {
    window: Arc<Mutex<Window>>,
    sequence: Sequence,
}

impl Server {
    /// Returns a new session ID: the time, a counter and the low bits of the node's ID.
    pub(crate) fn new_session(&self, unix_ms: u64, node: NodeId) -> u64 {
        // Nodes with the same low bits start their counters far apart.
        let start = (node.0 >> NODE_BITS).wrapping_mul(0x9e37_79b9);
        let counter = self.sessions.fetch_add(1, Relaxed).wrapping_add(start);
        session_number(unix_ms, counter << NODE_BITS | node.0 & ((1 << NODE_BITS) - 1))
    }

    /// Numbers a write that `shard` forwards to `group`.
    pub(crate) fn lease(&self, shard: usize, group: GroupId, node: NodeId, unix_ms: u64) -> Lease {
        let mut sessions = lock(&self.core(shard).sessions);
        if unix_ms.abs_diff(sessions.since_ms) > AGE_MS_MAX {
            *sessions = NodeSessions { since_ms: unix_ms, ..NodeSessions::default() };
        }
        let open = || Window::open(self.new_session(unix_ms, node));
        let window = sessions.by_group.entry(group.number()).or_insert_with(open);
        if lock(window).replies.len() >= WINDOW_MAX {
            *window = open();
        }
        let sequence = lock(window).next();
        Lease { window: Arc::clone(window), sequence }
    }
}

impl Window {
    fn open(session: u64) -> Arc<Mutex<Self>> {
        let replies = VecDeque::new();
        Arc::new(Mutex::new(Self { session, first: 1, replies, unacknowledged_bytes: 0 }))
    }

    fn next(&mut self) -> Sequence {
        let write = self.first + self.replies.len() as u64;
        self.replies.push_back(None);
        self.unacknowledged_bytes = 0;
        Sequence { session: self.session, write, first: self.first }
    }

    /// Does nothing if the write has ended before.
    fn end(&mut self, write: u64, reply_bytes: usize) {
        let place = write.checked_sub(self.first);
        if let Some(reply) = place.and_then(|place| self.replies.get_mut(place as usize)) {
            reply.get_or_insert(REPLY_OVERHEAD_BYTES + reply_bytes);
        }
        while let Some(&Some(bytes)) = self.replies.front() {
            self.replies.pop_front();
            self.first += 1;
            self.unacknowledged_bytes += bytes;
        }
    }
}

impl Lease {
    pub(crate) fn sequence(&self) -> Sequence {
        self.sequence
    }

    /// Ends the write. If that leaves the session idle with large replies, returns the number under
    /// which a fence acknowledges them.
    pub(crate) fn end(self, reply_bytes: usize) -> Option<Sequence> {
        let mut window = lock(&self.window);
        window.end(self.sequence.write, reply_bytes);
        if !window.replies.is_empty() || window.unacknowledged_bytes < IDLE_BYTES_MAX {
            return None;
        }
        window.unacknowledged_bytes = 0;
        Some(Sequence { first: window.first, ..self.sequence })
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        lock(&self.window).end(self.sequence.write, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(window: &Arc<Mutex<Window>>) -> Lease {
        Lease { window: Arc::clone(window), sequence: lock(window).next() }
    }

    #[test]
    fn only_the_writes_before_the_oldest_one_in_flight_are_acknowledged() {
        let window = Window::open(7);
        let (one, two) = (lease(&window), lease(&window));
        assert_eq!(two.end(IDLE_BYTES_MAX), None);
        assert_eq!(lease(&window).sequence(), Sequence { session: 7, write: 3, first: 1 });
        assert_eq!(one.end(0), Some(Sequence { session: 7, write: 1, first: 4 }));
        assert_eq!(lease(&window).end(10), None);
        assert_eq!(lease(&window).sequence(), Sequence { session: 7, write: 5, first: 5 });
    }
}
