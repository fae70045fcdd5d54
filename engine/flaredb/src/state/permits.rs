//! Limits the requests of a node that queue for the same locks.
//!
//! A request in a lock queue is in a log, and will run even if its client has left. So only a few
//! get a *permit* to go there. The others wait in their connections, where they cost the groups
//! nothing and can still be refused.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock, Mutex};
use std::task::Poll;
use std::time::Duration;

use engine::{ConnectionWaker, GroupId, NodeView, ProtocolContext, RequestError};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use smallvec::SmallVec;

use super::Server;
use crate::kv::hash;
use crate::sync::lock;

/// The error of a request that this node refuses because of other requests.
pub(crate) const OVERLOADED: RequestError =
    RequestError::Busy { retry_after: Duration::from_millis(50) };

/// How long a request waits for its permit.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// A wait of this length shows an overload, which lasts for as long after each dropped request.
const OVERLOAD_MS: u64 = 1000;
/// How often a request checks for a closed connection. None is dropped sooner.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Only the first keys or slots of a request count, which bounds the cost of its permit.
const KEYS_MAX: usize = 64;
const SLOTS_MAX: usize = 4;
/// An empty table keeps room for this many queues.
const SPARE_QUEUES: usize = 512;
/// The seed of [`Resource::Key`]. It is fixed, because the hashes set the order of acquisition.
const KEY_SEED: u64 = 0;
/// The seed for requests with a leaderless group, which gives them separate queues.
const LEADERLESS_KEY_SEED: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Resource {
    /// The hash of a key, for requests that have a transaction each. The node counts them.
    Key(u64),
    /// A slot, for requests that share batches. Each core counts its own.
    Slot(u16),
}

impl Resource {
    /// Enough to keep a lock busy, or to fill a batch of scripts.
    fn permits(self) -> usize {
        match self {
            Self::Key(_) => 4,
            Self::Slot(_) => 256,
        }
    }

    /// The seed is random, because clients choose the keys.
    fn table_hash(self) -> u64 {
        static SEED: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0u8));
        let word = match self {
            Self::Key(word) => word,
            Self::Slot(slot) => u64::from(slot),
        };
        hash(*SEED, &word.to_le_bytes())
    }
}

/// The requests for one resource.
#[derive(Debug)]
struct Queue {
    resource: Resource,
    /// The first ones have the permits.
    requests: VecDeque<(u64, ConnectionWaker)>,
    /// When the request of a closed connection was last dropped, in Unix milliseconds.
    dropped_ms: Option<u64>,
}

impl Queue {
    fn new(resource: Resource) -> Self {
        Self { resource, requests: VecDeque::with_capacity(1), dropped_ms: None }
    }

    fn table_hash(&self) -> u64 {
        self.resource.table_hash()
    }
}

#[derive(Debug, Default)]
pub(super) struct Queues {
    by_resource: HashTable<Queue>,
    last_id: u64,
}

impl Queues {
    fn entry(&mut self, resource: Resource) -> Entry<'_, Queue> {
        let is_own = |queue: &Queue| queue.resource == resource;
        self.by_resource.entry(resource.table_hash(), is_own, Queue::table_hash)
    }
}

pub(super) type SharedQueues = Arc<Mutex<Queues>>;

/// Whether this node knows a leader of the group, and is connected to it.
pub(crate) fn has_reachable_leader(view: &NodeView, group: GroupId) -> bool {
    view.leader(group).is_some_and(|leader| view.is_connected(leader))
}

/// Wakes the connection for its next call of [`Permit::has_client_left`]. A close does not wake it.
pub(crate) fn schedule_check(context: &mut ProtocolContext<'_>) {
    context.wake_after(context.wake_delay().unwrap_or(Duration::MAX).min(CHECK_INTERVAL));
}

impl Server {
    /// For a request that has a transaction of its own. Requests with a `leaderless` group have
    /// separate permits, so that they do not hold up those that can run.
    pub(crate) fn transaction_permit(
        &self,
        keys: &[&[u8]],
        leaderless: Option<GroupId>,
        waker: ConnectionWaker,
        unix_ms: u64,
    ) -> Permit {
        let seed = if leaderless.is_some() { LEADERLESS_KEY_SEED } else { KEY_SEED };
        let keys = keys.iter().take(KEYS_MAX).map(|key| Resource::Key(hash(seed, key)));
        let mut permit = Permit::new(&self.transaction_permits, keys.collect(), waker, unix_ms);
        permit.leaderless = leaderless;
        permit
    }

    /// For a request that goes to a sequencer.
    pub(crate) fn batch_permit(
        &self,
        shard: usize,
        slots: &[u16],
        waker: ConnectionWaker,
        unix_ms: u64,
    ) -> Permit {
        let slots = slots.iter().take(SLOTS_MAX).copied().map(Resource::Slot);
        Permit::new(&self.core(shard).batch_permits, slots.collect(), waker, unix_ms)
    }
}

/// A permit, or the wait for it. Dropping it ends either.
#[derive(Debug)]
pub(crate) struct Permit {
    queues: SharedQueues,
    waker: ConnectionWaker,
    /// Assigned when it joins its first queue.
    id: u64,
    /// They are acquired in ascending order, which rules out deadlock.
    resources: SmallVec<Resource, SLOTS_MAX>,
    /// It is in the queues of this many, and has all of these but perhaps the last.
    joined: usize,
    since_ms: u64,
    /// A group of the request that had no leader at that time.
    leaderless: Option<GroupId>,
}

impl Permit {
    fn new(
        queues: &SharedQueues,
        mut resources: SmallVec<Resource, SLOTS_MAX>,
        waker: ConnectionWaker,
        since_ms: u64,
    ) -> Self {
        resources.sort_unstable();
        resources.dedup();
        let queues = Arc::clone(queues);
        Self { queues, waker, id: 0, resources, joined: 0, since_ms, leaderless: None }
    }

    /// Returns whether the request may begin. Otherwise call it again when the connection is woken.
    pub(crate) fn try_acquire(&mut self) -> bool {
        let mut queues = lock(&self.queues);
        if self.joined == 0 {
            queues.last_id += 1;
            self.id = queues.last_id;
        }
        let rest = self.resources.iter().enumerate().skip(self.joined.saturating_sub(1));
        for (index, resource) in rest {
            let entry = queues.entry(*resource);
            let queue = &mut entry.or_insert_with(|| Queue::new(*resource)).into_mut().requests;
            if index == self.joined {
                queue.push_back((self.id, self.waker.clone()));
                self.joined += 1;
            }
            if queue.len() > resource.permits()
                && !queue.iter().take(resource.permits()).rev().any(|(id, _)| *id == self.id)
            {
                return false;
            }
        }
        true
    }

    /// Like [`Permit::try_acquire`], but fails if the wait is too long or the client has left.
    pub(crate) fn poll(
        &mut self,
        context: &mut ProtocolContext<'_>,
    ) -> Poll<Result<(), RequestError>> {
        let has_left = self.has_client_left(context);
        if !has_left && self.try_acquire() {
            return Poll::Ready(Ok(()));
        } else if has_left || self.age(context) >= WAIT_MAX {
            let can_run = self.leaderless.is_none_or(|it| has_reachable_leader(context.view(), it));
            return Poll::Ready(Err(if can_run { OVERLOADED } else { RequestError::NoLeader }));
        }
        schedule_check(context);
        Poll::Pending
    }

    /// Returns whether the request should be dropped with its client, unless it has begun.
    pub(crate) fn has_client_left(&self, context: &ProtocolContext<'_>) -> bool {
        context.is_input_closed()
            && self.age(context) >= CHECK_INTERVAL
            && self.shed_if_overloaded(context.unix_ms())
    }

    fn age(&self, context: &ProtocolContext<'_>) -> Duration {
        Duration::from_millis(context.unix_ms().abs_diff(self.since_ms))
    }

    /// Decides whether to drop the request of a closed connection. That takes an overload, because
    /// its client may have only half-closed it, and still wait for the reply.
    fn shed_if_overloaded(&self, now_ms: u64) -> bool {
        let mut queues = lock(&self.queues);
        let Some(awaited) = self.resources[..self.joined].last() else { return false };
        let Entry::Occupied(entry) = queues.entry(*awaited) else { return false };
        let queue = entry.into_mut();
        let is_recent = |at_ms: u64| now_ms.abs_diff(at_ms) < OVERLOAD_MS;
        let is_overloaded = !is_recent(self.since_ms) || queue.dropped_ms.is_some_and(is_recent);
        if is_overloaded {
            queue.dropped_ms = Some(now_ms);
        }
        is_overloaded
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut queues = lock(&self.queues);
        for resource in &self.resources[..self.joined] {
            let Entry::Occupied(mut entry) = queues.entry(*resource) else { continue };
            let queue = &mut entry.get_mut().requests;
            if queue.len() == 1 {
                debug_assert_eq!(queue[0].0, self.id, "it has joined this queue");
                entry.remove();
                continue;
            }
            let Some(place) = queue.iter().position(|(id, _)| *id == self.id) else { continue };
            queue.remove(place);
            if place < resource.permits() {
                queue.get(resource.permits() - 1).inspect(|(_, waker)| waker.wake());
            } else if let Some(newest) = (place < queue.len()).then(|| queue.pop_back()).flatten() {
                // It has given up, so the newest request goes next. In the order of arrival, an
                // overloaded key would serve only clients that are about to give up too.
                queue.insert(resource.permits(), newest);
            }
        }
        if queues.by_resource.is_empty() {
            queues.by_resource.shrink_to(SPARE_QUEUES, Queue::table_hash);
        }
    }
}
