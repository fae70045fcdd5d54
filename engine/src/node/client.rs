//! Requests from any thread.

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::GroupId;
use wal::scrub::ScrubConfig;

use crate::api::admin::AdminOp;
use crate::api::busy::BusyCause;
use crate::api::cut::follower_read;
use crate::api::reply::{ClientReply, ReplyTo, Request};
use crate::api::request::{Op, Outcome, RequestError};
use crate::api::view::NodeView;
use crate::host::mesh::{Mesh, SendError, ShardMessage};
use crate::procedure::{self, Clock, Files, Io, LocalFiles, Transport};
use crate::telemetry::blocking;
use crate::transport::client::split_connection_id;

/// Sends requests to the groups of a node from any thread, sync or async. Cheap to clone.
///
/// A read submitted after a write of this client, or of a clone, sees that write.
///
/// Without [`Client::forwarding`], a follower replies with [`RequestError::NotLeader`],
/// and the caller retries on the leader; see `examples/three_nodes.rs`.
#[derive(Clone)]
pub struct Client {
    mesh: Mesh,
    view: Arc<NodeView>,
    /// The outer `Arc` is shared by the clones; the inner one counts their writes in flight.
    #[expect(clippy::redundant_allocation, reason = "the two reference counts differ")]
    writes: Arc<Arc<()>>,
    forward: bool,
    opened_at: Instant,
}

/// A request in flight. Get its outcome with [`Pending::wait`] or `.await`. Dropping it does not
/// cancel the request.
#[derive(Debug)]
#[must_use = "the outcome says whether the request had an effect"]
pub struct Pending(RefCell<oneshot::AsyncReceiver<Outcome>>);

impl Pending {
    /// Blocks until the request completes.
    ///
    /// # Errors
    /// A [`RequestError`], which tells whether a write may have been applied. If the node stops
    /// without replying, the error is `Uncertain` with entry `0/0`.
    ///
    /// A shard's thread must not block. There, unless the outcome has already arrived, this logs an
    /// error and fails at once in the same way; the request stays in flight. Use `.await` instead.
    pub fn wait(self) -> Outcome {
        if self.must_not_wait("Pending::wait") {
            return Err(RequestError::LOST);
        }
        futures_lite::future::block_on(self)
    }

    /// Like [`Pending::wait`], but returns `None` after `timeout`. The request then stays in flight
    /// and may still be applied. A zero timeout never blocks, so it also works on a shard's thread.
    #[must_use]
    pub fn wait_timeout(&self, timeout: Duration) -> Option<Outcome> {
        if !timeout.is_zero() && self.must_not_wait("Pending::wait_timeout") {
            return Some(Err(RequestError::LOST));
        }
        if timeout.is_zero() && !self.has_ended() {
            return None;
        }
        // The receiver wakes its waker only when the request ends, so the timeout never restarts.
        let (parker, unparker) = parking::pair();
        let waker = Waker::from(unparker);
        loop {
            if let Poll::Ready(outcome) = self.poll_with(&waker) {
                return Some(outcome);
            }
            if !parker.park_timeout(timeout) {
                return None;
            }
        }
    }

    fn has_ended(&self) -> bool {
        let receiver = self.0.borrow();
        receiver.has_message() || receiver.is_closed()
    }

    fn poll_with(&self, waker: &Waker) -> Poll<Outcome> {
        Pin::new(&mut *self.0.borrow_mut())
            .poll(&mut Context::from_waker(waker))
            .map(|received| received.unwrap_or(Err(RequestError::LOST)))
    }

    fn must_not_wait(&self, call: &str) -> bool {
        !self.0.borrow().has_message() && blocking::refuse(call)
    }
}

impl Future for Pending {
    type Output = Outcome;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        self.poll_with(context.waker())
    }
}

impl Client {
    pub(crate) fn new(mesh: Mesh, view: Arc<NodeView>, opened_at: Instant) -> Self {
        Self { mesh, view, writes: Arc::default(), forward: false, opened_at }
    }

    /// Returns a client whose writes and reads reach the group's leader on any node, even if this
    /// node has no replica of the group. Admin requests stay on this node, unless they
    /// [name another](crate::AdminStep::on).
    ///
    /// Forwarded requests to one group take effect in the order of submission. A refused request is
    /// retried for eight election timeouts, and then fails with the last refusal. A write is never
    /// applied twice: if its outcome is lost, it fails with [`RequestError::Uncertain`] and may
    /// take effect at any later time. A leader whose version cannot forward is reported with
    /// [`RequestError::NotLeader`]. A reply may have at most 128 MiB.
    #[must_use]
    pub fn forwarding(&self) -> Self {
        Self { forward: true, ..self.clone() }
    }

    /// Replicates a command. Completes with the state machine's reply once the command is committed
    /// and applied.
    pub fn write(&self, group: GroupId, command: impl Into<Bytes>) -> Pending {
        self.submit(group, Op::Write(command.into()))
    }

    /// Runs a linearizable query. Completes with the state machine's reply.
    pub fn read(&self, group: GroupId, query: impl Into<Bytes>) -> Pending {
        self.submit(group, Op::Read(query.into()))
    }

    /// Runs a linearizable query on this node's replica, whatever its role. Under a
    /// [lease](crate::EngineConfig::read_leases), that takes no message. Otherwise the leader
    /// confirms a log index, once for all reads that wait. The reply may show writes that this
    /// client submitted later. See `docs/engine/READS.md`.
    ///
    /// The read is [forwarded](Client::forwarding) to the leader instead if the replica is missing
    /// or lags by an election timeout, if this client has writes in flight, or if the state machine
    /// does not [allow it](crate::StateMachine::allows_local_read). A state machine that
    /// [defers replies](crate::StateMachine::defers_replies) also needs the lease.
    pub fn read_on_follower(&self, group: GroupId, query: impl AsRef<[u8]>) -> Pending {
        let (address, op) = follower_read(group, query.as_ref(), &self.view);
        self.submit(address, op)
    }

    /// Runs a query on this node's replica, even without a leader. The reply may be arbitrarily
    /// old, and may lack this client's own writes.
    pub fn read_stale(&self, group: GroupId, query: impl Into<Bytes>) -> Pending {
        self.submit(group, Op::ReadHere(query.into()))
    }

    /// Runs an administrative operation on the shard that owns `group`. Except when a replica is
    /// created, joined or dropped, an ID of generation 0 refers to the current generation.
    pub fn admin(&self, group: GroupId, step: AdminOp) -> Pending {
        self.submit(group, Op::Admin(Box::new(step)))
    }

    /// Restarts the node's background scrub of WAL segments and snapshot files, which starts with
    /// the default [`ScrubConfig`]. The shards share the rate. Returns `false` if a shard has
    /// stopped or has a full queue, and so keeps its settings.
    pub fn set_scrub(&self, config: ScrubConfig) -> bool {
        let send = |shard| self.mesh.send(shard, ShardMessage::Scrub(config)).is_ok();
        (0..self.mesh.shards()).map(send).fold(true, |all, sent| all & sent)
    }

    /// Runs a pass of [`StateMachine::defragment`](crate::StateMachine::defragment) on every
    /// replica of this node, and blocks until it has ended. Each shard takes one step per loop
    /// iteration, and keeps serving. Call it when the process holds much more memory than its data
    /// needs, and then let the allocator release its free pages.
    ///
    /// Returns `false` if a shard has a full queue, or stops before the end of its pass. On a
    /// shard's thread, which must not block, it logs an error and returns `false` at once.
    pub fn defragment(&self) -> bool {
        if blocking::refuse("Client::defragment") {
            return false;
        }
        let begin = |shard| {
            let (done, completion) = std::sync::mpsc::channel();
            self.mesh.send(shard, ShardMessage::Defragment(done)).ok()?;
            // A message that arrives after the shard's end is never dropped.
            self.mesh.waker(shard).is_some_and(|waker| !waker.has_ended()).then_some(completion)
        };
        let passes = Vec::from_iter((0..self.mesh.shards()).map(begin));
        let completed = passes.iter().flatten().filter(|completion| completion.recv().is_ok());
        completed.count() == passes.len()
    }

    /// Closes the client connection with this [`crate::ConnectionInfo::id`]. Its submitted requests
    /// continue. Returns `false` if its shard is unknown, stopped or has a full queue.
    pub fn disconnect(&self, connection: u64) -> bool {
        let (shard, key) = split_connection_id(connection);
        shard < self.view.shards().len()
            && self.mesh.send(shard, ShardMessage::Disconnect(key)).is_ok()
    }

    /// Returns this node's view of the cluster.
    #[must_use]
    pub fn view(&self) -> &NodeView {
        &self.view
    }

    pub(super) fn submit(&self, group: GroupId, op: Op) -> Pending {
        let (sender, receiver) = oneshot::async_channel();
        let reply = ClientReply::new(sender, &op, &self.writes);
        let request =
            Request { group, op, reply_to: ReplyTo::Client(reply), forward: self.forward };
        let message = ShardMessage::Request(request, Instant::now());
        let refused = match self.mesh.send(self.view.shard_of(group), message) {
            Ok(()) => None,
            Err(SendError::Full(message)) => Some((message, BusyCause::Requests.error())),
            Err(SendError::Ended(message)) => Some((message, RequestError::Stopped)),
        };
        if let Some((ShardMessage::Request(request, _), error)) = refused
            && let ReplyTo::Client(reply) = request.reply_to
        {
            reply.send(Err(error));
        }
        Pending(RefCell::new(receiver))
    }
}

// The futures of these traits block in their first poll, so a procedure needs a thread of its own.
#[doc(hidden)]
impl Transport for Client {
    type Pending = Pending;

    fn ask(&self, request: procedure::Request) -> Pending {
        let (group, op) = request.route(&self.view);
        self.submit(group, op)
    }

    async fn wait(&self, pending: Pending, timeout: Duration) -> Option<Outcome> {
        pending.wait_timeout(timeout)
    }
}

#[doc(hidden)]
impl Clock for Client {
    fn now(&self) -> Duration {
        self.opened_at.elapsed()
    }

    async fn sleep(&self, duration: Duration) {
        std::thread::sleep(duration);
    }
}

#[doc(hidden)]
impl Io for Client {
    fn view(&self) -> &NodeView {
        &self.view
    }

    fn files(&self) -> &dyn Files {
        &LocalFiles
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("node", &self.view.node()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(1);

    fn pending() -> (oneshot::Sender<Outcome>, Pending) {
        let (sender, receiver) = oneshot::async_channel();
        (sender, Pending(RefCell::new(receiver)))
    }

    #[test]
    fn a_request_that_was_polled_or_timed_out_can_be_waited_for_again() {
        let (sender, mut pending) = pending();
        let mut context = Context::from_waker(Waker::noop());
        assert!(Pin::new(&mut pending).poll(&mut context).is_pending());
        assert_eq!(pending.wait_timeout(Duration::ZERO), None);
        assert_eq!(pending.wait_timeout(SHORT), None);

        let reply = Bytes::from_static(b"reply");
        std::thread::scope(|scope| {
            scope.spawn(|| sender.send(Ok(reply.clone())).unwrap());
            assert_eq!(pending.wait_timeout(Duration::MAX), Some(Ok(reply.clone())));
        });
    }

    #[test]
    fn a_request_whose_node_stopped_ends_with_any_timeout() {
        for timeout in [Duration::ZERO, Duration::MAX] {
            let (sender, pending) = pending();
            assert_eq!(pending.wait_timeout(SHORT), None);
            drop(sender);
            assert_eq!(pending.wait_timeout(timeout), Some(Err(RequestError::LOST)));
        }
    }
}
