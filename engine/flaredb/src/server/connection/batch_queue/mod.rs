//! The queues in which the connections of a core combine their transactions across groups.
//!
//! While one batch of a queue is in flight, the next one fills. So the commands on a hot key share
//! one round of locks. A batch is run by one of its members, the *carrier*. If that connection
//! closes, another member adopts the job. Times are in microseconds; this file reads no clock.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use engine::{ConnectionWaker, Op, Outcome, RequestError};

use crate::kv::batch::Shape;
use crate::plant::Plant;

/// A batch that takes longer probably waits for a lock or a leader, so the next one starts.
const DELAY_MAX: u64 = 20_000;
/// Batches of scripts that overlap make each other run again.
const SCRIPT_DELAY_MAX: u64 = 200_000;
/// After a batch, its clients have a third of its duration to join the next, and at most this long.
/// Otherwise busy clients would form two halves that take turns.
const GATHER_MAX: u64 = 2000;

/// Identifies a queue. Its members need the same nodes, so a lost quorum stops all or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId {
    /// A hash of the replica sets of their groups.
    pub(super) replica_sets: u64,
    pub(super) has_scripts: bool,
    /// Set for scripts whose declared keys are in one group. If they turn out to need no other, its
    /// leader runs their batch.
    pub(super) declared_slot: Option<u16>,
}

/// Requests in the order in which they must take effect.
#[derive(Debug, Default)]
pub(super) struct Run {
    pub(super) ops: Vec<Op>,
    /// Those of all their keys, in any order.
    pub(super) slots: Vec<u16>,
    pub(super) shape: Shape,
}

/// What has become of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Settled {
    /// The reply to each request.
    Replies(Vec<Bytes>),
    /// The outcome of all its requests.
    Outcome(Outcome),
    /// It had no effect. Its requests may succeed one at a time.
    TooLarge,
    /// It had no effect, and may succeed without the other connections.
    Excluded,
}

/// What a member does next.
#[derive(Debug)]
pub(super) enum Turn<J> {
    /// Its run is still queued, for at most this long.
    Queued(Duration),
    /// Another connection runs its batch.
    Wait,
    /// It starts a batch, and calls [`BatchQueues::finish`] with the result.
    Start(Run),
    /// It continues the job of a closed connection, and calls [`BatchQueues::finish`] too.
    Adopt(J),
    /// It is no longer a member.
    Done(Settled),
}

#[derive(Debug)]
enum State {
    Queued(QueueId, Run),
    InBatch(u64),
    Done(Settled),
}

#[derive(Debug)]
struct Member {
    waker: ConnectionWaker,
    state: State,
}

#[derive(Debug, Default)]
struct Queue {
    /// Connection IDs, oldest first. Some may have closed.
    waiting: VecDeque<u64>,
    /// The sum of their shapes.
    shape: Shape,
    /// The newest batch and its start time, while it is in flight.
    newest: Option<(u64, u64)>,
    /// After it has ended: the number of members to wait for, and until when.
    gather: (usize, u64),
}

impl Queue {
    /// How long the next batch waits for more members.
    fn delay(&self, id: QueueId, now: u64) -> u64 {
        let limit = if id.has_scripts { SCRIPT_DELAY_MAX } else { DELAY_MAX };
        match self.newest {
            Some((_, since)) => limit.saturating_sub(now.abs_diff(since)),
            None if self.waiting.len() >= self.gather.0 => 0,
            None => self.gather_time(now),
        }
    }

    /// The time that is left to gather members. A clock that was set back ends it.
    fn gather_time(&self, now: u64) -> u64 {
        self.gather.1.checked_sub(now).filter(|left| *left <= GATHER_MAX).unwrap_or(0)
    }
}

#[derive(Debug)]
struct Batch<J> {
    queue: QueueId,
    /// Each connection with the number of its requests. Some may have closed.
    members: Vec<(u64, usize)>,
    open_members: usize,
    /// The job, while it has no carrier.
    orphan: Option<J>,
}

/// The queues of a core. `J` is the job of a batch. A connection has at most one run here.
#[derive(Debug)]
pub(super) struct BatchQueues<J> {
    members: BTreeMap<u64, Member>,
    queues: BTreeMap<QueueId, Queue>,
    batches: BTreeMap<u64, Batch<J>>,
    last_batch: u64,
}

impl<J> Default for BatchQueues<J> {
    fn default() -> Self {
        let (members, queues, batches) = Default::default();
        Self { members, queues, batches, last_batch: 0 }
    }
}

impl<J> BatchQueues<J> {
    /// Queues a run. Call [`BatchQueues::poll`] next, after each wake-up, and after the delay of
    /// [`Turn::Queued`].
    pub(super) fn join(&mut self, connection: u64, waker: ConnectionWaker, id: QueueId, run: Run) {
        let queue = self.queues.entry(id).or_default();
        queue.waiting.push_back(connection);
        queue.shape = queue.shape + run.shape;
        let earlier =
            self.members.insert(connection, Member { waker, state: State::Queued(id, run) });
        assert!(earlier.is_none(), "a connection has one run at a time");
    }

    pub(super) fn poll(&mut self, connection: u64, now: u64, checks: bool) -> Turn<J> {
        match self.members[&connection].state {
            State::Queued(id, _) => {
                let queue = &self.queues[&id];
                let delay = queue.delay(id, now);
                if delay > 0 && queue.shape.is_valid(checks) {
                    return Turn::Queued(Duration::from_micros(delay));
                }
                Turn::Start(self.start(connection, id, now, checks))
            }
            State::InBatch(batch) => {
                let orphan = self.batches.get_mut(&batch).and_then(|batch| batch.orphan.take());
                orphan.map_or(Turn::Wait, Turn::Adopt)
            }
            State::Done(_) => match self.members.remove(&connection).map(|member| member.state) {
                Some(State::Done(settled)) => Turn::Done(settled),
                _ => unreachable!("the state was just matched"),
            },
        }
    }

    /// Makes a batch of the carrier's run and the oldest ones that fit.
    fn start(&mut self, carrier: u64, id: QueueId, now: u64, checks: bool) -> Run {
        self.last_batch += 1;
        let queue = self.queues.entry(id).or_default();
        let others = std::mem::take(&mut queue.waiting).into_iter().filter(|it| *it != carrier);
        (queue.shape, queue.newest) = (Shape::default(), Some((self.last_batch, now)));
        let (mut all, mut members) = (Run::default(), Vec::new());
        for connection in [carrier].into_iter().chain(others) {
            let Some(Member { state, waker }) = self.members.get_mut(&connection) else { continue };
            let State::Queued(_, run) = state else { unreachable!("it is in the queue") };
            if connection == carrier
                || queue.waiting.is_empty() && (all.shape + run.shape).is_valid(checks)
            {
                members.push((connection, run.ops.len()));
                all.ops.append(&mut run.ops);
                all.slots.append(&mut run.slots);
                all.shape = all.shape + run.shape;
                *state = State::InBatch(self.last_batch);
            } else {
                if queue.waiting.is_empty() {
                    // The rest may be another full batch.
                    waker.wake();
                }
                queue.waiting.push_back(connection);
                queue.shape = queue.shape + run.shape;
            }
        }
        let batch = Batch { queue: id, open_members: members.len(), members, orphan: None };
        self.batches.insert(self.last_batch, batch);
        all
    }

    /// Ends the carrier's batch and wakes its other members. Returns the carrier's own result, and
    /// whether the batch had several members.
    pub(super) fn finish(&mut self, carrier: u64, settled: Settled, now: u64) -> (Settled, bool) {
        let Some(State::InBatch(number)) = self.members.remove(&carrier).map(|it| it.state) else {
            unreachable!("a carrier is a member of its batch");
        };
        let mut members = self.remove_batch(number, Some(now));
        if members.len() == 1 {
            return (settled, false);
        } else if Plant::BatchRepliesSwapped.is_enabled() {
            members.reverse();
        }
        let (mut own, mut start) = (None, 0);
        for (connection, requests) in members {
            let share = settled.share(start..start + requests);
            start += requests;
            if connection == carrier {
                own = Some(share);
            } else if let Some(member) = self.members.get_mut(&connection) {
                member.state = State::Done(share);
                member.waker.wake();
            }
        }
        (own.unwrap_or_else(|| unreachable!("a carrier is a member of its batch")), true)
    }

    /// Removes a closed connection. `job` is that of the batch which it carries.
    pub(super) fn leave(&mut self, connection: u64, job: Option<J>) {
        match self.members.remove(&connection).map(|member| member.state) {
            Some(State::Queued(id, _)) => self.wake_queue(id),
            Some(State::InBatch(number)) => {
                let Some(batch) = self.batches.get_mut(&number) else { return };
                batch.open_members -= 1;
                if batch.open_members == 0 {
                    self.remove_batch(number, None);
                } else if job.is_some() {
                    batch.orphan = job;
                    // The engine does not wake a connection that is about to close.
                    let open = batch.members.iter().filter_map(|(it, _)| self.members.get(it));
                    open.for_each(|member| member.waker.wake());
                }
            }
            Some(State::Done(_)) | None => {}
        }
    }

    /// Returns its members. They may join again if it has an end time.
    fn remove_batch(&mut self, number: u64, ended: Option<u64>) -> Vec<(u64, usize)> {
        let Some(batch) = self.batches.remove(&number) else { unreachable!("it is in flight") };
        let queue = self.queues.get_mut(&batch.queue);
        if let Some(queue) = queue.filter(|queue| queue.newest.is_some_and(|it| it.0 == number)) {
            let times = ended.zip(queue.newest.take().map(|(_, since)| since));
            let until =
                times.map_or(0, |(now, since)| now + GATHER_MAX.min(now.abs_diff(since) / 3));
            queue.gather = (queue.waiting.len() + batch.open_members, until);
        }
        self.wake_queue(batch.queue);
        let members = &self.members;
        self.queues.retain(|_, queue| {
            queue.newest.is_some()
                || queue.waiting.iter().any(|connection| members.contains_key(connection))
                || ended.is_some_and(|now| queue.gather_time(now) > 0)
        });
        batch.members
    }

    /// Lets the oldest member start a batch if none is in flight.
    fn wake_queue(&self, id: QueueId) {
        let idle = self.queues.get(&id).filter(|queue| queue.newest.is_none());
        let mut waiting = idle.into_iter().flat_map(|queue| &queue.waiting);
        waiting.find_map(|it| self.members.get(it)).inspect(|member| member.waker.wake());
    }
}

impl Settled {
    /// The result of one member of a batch, given the positions of its requests.
    fn share(&self, requests: std::ops::Range<usize>) -> Self {
        match self {
            // A slow client must not keep the replies of the others in memory.
            Self::Replies(all) => {
                Self::Replies(all[requests].iter().map(|it| Bytes::copy_from_slice(it)).collect())
            }
            Self::Outcome(Err(RequestError::Uncertain { .. })) => self.clone(),
            _ => Self::Excluded,
        }
    }
}

#[cfg(test)]
mod tests;
