//! The queue from the threads of callers to one router.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;

use super::backlog::ReplyBacklog;
use crate::counters::{Count, Counters};
use crate::error::{Error, Failure};
use crate::router::{Completion, Operation, Output, Router};
use crate::sync::{catch_panic, lock};

/// The memory of a router's unfinished operations. Further ones are refused.
const IN_FLIGHT_BYTES_MAX: u64 = 128 << 20;
/// The memory of an operation in addition to two copies of its request.
const OVERHEAD_BYTES: u64 = 2 << 10;
/// A router takes this many operations at a time, because it shares its thread with Raft.
const DELIVERED_MAX: usize = 512;

pub(crate) type Reply = Result<Output, Error<Bytes>>;

/// Returns the failure of an operation whose router has stopped without a reply.
pub(crate) fn stopped(is_write: bool) -> Failure {
    if is_write { Failure::Uncertain } else { Failure::Stopped }
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    in_flight_bytes: AtomicU64,
    counters: Arc<Counters>,
    /// For a client without a node of its own.
    has_old_peers: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    operations: VecDeque<(Operation, Duration, Caller)>,
    waker: Option<Waker>,
    is_closed: bool,
    /// The caller of a waiting command has left.
    has_departures: bool,
}

impl Queue {
    /// Queues an operation with a request of `bytes`, or refuses it.
    pub(super) fn push(
        self: &Arc<Self>,
        operation: Result<(Operation, usize), Failure>,
        timeout: Duration,
        backlog: Option<&Arc<ReplyBacklog>>,
    ) -> oneshot::AsyncReceiver<Reply> {
        let bytes = OVERHEAD_BYTES + operation.as_ref().map_or(0, |(_, bytes)| 2 * *bytes as u64);
        let is_full = self.in_flight_bytes.fetch_add(bytes, Relaxed) > IN_FLIGHT_BYTES_MAX;
        let (reply, receiver) = oneshot::async_channel();
        let backlog = backlog.filter(|_| operation.as_ref().is_ok_and(|it| !it.0.is_write()));
        let caller = Caller { reply, queue: Arc::clone(self), bytes, backlog: backlog.cloned() };
        let mut state = lock(&self.state);
        let failure = match operation {
            Err(failure) => failure,
            Ok(_) if state.is_closed => Failure::Stopped,
            Ok(_) if is_full => Failure::Overloaded,
            Ok((operation, _)) => {
                state.operations.push_back((operation, timeout, caller));
                let waker = state.waker.take();
                drop(state);
                waker.into_iter().for_each(Waker::wake);
                return receiver;
            }
        };
        caller.reply(Err(failure.into()));
        receiver
    }

    #[inline]
    pub(super) fn has_old_peers(&self) -> bool {
        self.has_old_peers.load(Relaxed)
    }

    pub(super) fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }
}

/// Reports that the caller of a waiting command has left, when it is dropped.
#[derive(Debug)]
pub(super) struct Attendance {
    /// The command has a weak reference.
    _presence: Arc<()>,
    /// `None` once the command has ended.
    queue: Option<Arc<Queue>>,
}

impl Attendance {
    pub(super) fn new(presence: Arc<()>, queue: Arc<Queue>) -> Self {
        Self { _presence: presence, queue: Some(queue) }
    }

    pub(super) fn end(mut self) {
        self.queue = None;
    }
}

impl Drop for Attendance {
    fn drop(&mut self) {
        let Some(queue) = &self.queue else { return };
        let mut state = lock(&queue.state);
        state.has_departures = true;
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }
}

/// Receives the result of one operation.
#[derive(Debug)]
pub struct Caller {
    reply: oneshot::Sender<Reply>,
    queue: Arc<Queue>,
    bytes: u64,
    backlog: Option<Arc<ReplyBacklog>>,
}

impl Caller {
    /// Completes the caller's future.
    pub fn complete(self, completion: Completion) {
        self.reply(completion.into_result());
    }

    /// Returns whether the caller has dropped its future.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.reply.is_closed()
    }

    pub(crate) fn reply(self, mut reply: Reply) {
        if let Some(backlog) = &self.backlog {
            reply = backlog.admit(reply);
        }
        let count = match &reply {
            Ok(_) => Count::Succeeded,
            Err(Error::Rejected { .. }) => Count::Rejected,
            Err(Error::Failed(Failure::Panicked(_))) => Count::Panicked,
            Err(Error::Failed(Failure::Overloaded)) => Count::Overloaded,
            Err(Error::Failed(_)) => Count::Failed,
        };
        self.queue.counters.add(count);
        self.queue.in_flight_bytes.fetch_sub(self.bytes, Relaxed);
        if let Err(message) = catch_panic(|| drop(self.reply.send(reply))) {
            tracing::error!(message, "a caller's waker panicked");
        }
    }
}

/// The router's end of the queue. Once it is dropped, operations fail with `Stopped`.
#[derive(Debug, Default)]
pub struct Inbox(Arc<Queue>);

impl Inbox {
    pub(super) fn queue(&self) -> Arc<Queue> {
        Arc::clone(&self.0)
    }

    /// Has the client encode its later requests for release 0.1.4, or no longer.
    pub fn set_has_old_peers(&self, has_old_peers: bool) {
        self.0.has_old_peers.store(has_old_peers, Relaxed);
    }

    /// Returns whether no operation is waiting.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        lock(&self.0.state).operations.is_empty()
    }

    /// Moves up to 512 new operations to `router`.
    pub fn deliver(&self, router: &mut Router<Caller>) {
        self.deliver_as(router, |caller, _| caller);
    }

    /// Like [`Inbox::deliver`], but `wrap` gets each caller with its timeout. It must not use the
    /// client.
    pub fn deliver_as<T>(
        &self,
        router: &mut Router<T>,
        mut wrap: impl FnMut(Caller, Duration) -> T,
    ) {
        let operations = &mut lock(&self.0.state).operations;
        for (operation, timeout, caller) in operations.drain(..operations.len().min(DELIVERED_MAX))
        {
            router.submit(operation, timeout, wrap(caller, timeout));
        }
    }

    /// Returns up to 512 new operations, each with its timeout.
    pub(crate) fn take(&self) -> Vec<(Operation, Duration, Caller)> {
        let operations = &mut lock(&self.0.state).operations;
        operations.drain(..operations.len().min(DELIVERED_MAX)).collect()
    }

    /// Returns whether the caller of a waiting command has left since the last call.
    pub(crate) fn take_departures(&self) -> bool {
        std::mem::take(&mut lock(&self.0.state).has_departures)
    }

    /// Wakes `waker` once there is an operation.
    pub fn notify(&self, waker: &Waker) {
        let mut state = lock(&self.0.state);
        if state.operations.is_empty() {
            state.waker.get_or_insert_with(|| waker.clone());
        } else {
            waker.wake_by_ref();
        }
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        let closed = State { is_closed: true, ..State::default() };
        let state = std::mem::replace(&mut *lock(&self.0.state), closed);
        for (_, _, caller) in state.operations {
            caller.reply(Err(Failure::Stopped.into()));
        }
    }
}
