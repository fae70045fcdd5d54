//! Requests from code that runs on a shard, without a thread hop or a lock.

use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use raft_core::GroupId;
use slab::Slab;

use super::awaited::Awaited;
use super::tasks::{Endpoints, Scheduler, ShardListener, Sleep, TaskHandle, Timers};
use crate::api::admin::AdminOp;
use crate::api::admin_step::{AdminStep, AdminStepError};
use crate::api::cut::follower_read;
use crate::api::reply::{Caller, ReplyTo, Request};
use crate::api::request::{Op, Outcome};
use crate::api::view::NodeView;
use crate::io::runtime;

/// Marks the key of an awaited request. The low bits are its slot.
const AWAITED: u64 = 1 << 63;
/// Marks the key of a write.
const WRITE: u64 = 1 << 62;

/// Receives an outcome on the shard that submitted the request.
type Callback = Box<dyn FnOnce(Outcome)>;

/// A closure to run on a shard.
pub(crate) struct ShardTask(pub(crate) Box<dyn FnOnce(&ShardHandle) + Send>);

/// Submits requests and spawns tasks on a shard's own thread; see
/// [`Engine::spawn_on`](crate::Engine::spawn_on) and [`Engine::run_on`](crate::Engine::run_on).
///
/// Requests to the shard's own groups stay on its core, and others are forwarded. Cloning is cheap:
/// move a clone into a task or a callback to submit further requests.
#[derive(Clone)]
pub struct ShardHandle {
    inner: Rc<Inner>,
    forward: bool,
    is_ordered: bool,
}

/// The state shared by the handles of a shard. It holds a single reference to the view, because all
/// shards would contend on the view's reference count.
struct Inner {
    shard: usize,
    view: Arc<NodeView>,
    queue: RefCell<Queue>,
    tasks: Scheduler,
    timers: Rc<Timers>,
    endpoints: Rc<RefCell<Endpoints>>,
}

#[derive(Default)]
struct Queue {
    requests: Vec<Request>,
    callbacks: Slab<Callback>,
    awaited: Awaited,
    /// The writes in flight.
    writes: usize,
}

impl Queue {
    fn outstanding(&self) -> usize {
        self.callbacks.len() + self.awaited.in_flight()
    }
}

impl ShardHandle {
    pub(super) fn new(shard: usize, view: Arc<NodeView>, tasks: Scheduler) -> Self {
        let (queue, timers, endpoints) = Default::default();
        let inner = Inner { shard, view, queue, tasks, timers, endpoints };
        Self { inner: Rc::new(inner), forward: false, is_ordered: true }
    }

    /// Returns the index of this shard, starting at 0.
    #[must_use]
    pub fn shard(&self) -> usize {
        self.inner.shard
    }

    /// Returns this node's view of the cluster.
    #[must_use]
    pub fn view(&self) -> &NodeView {
        &self.inner.view
    }

    /// Returns a handle whose writes and reads reach the leader on any node. See
    /// [`Client::forwarding`](crate::Client::forwarding).
    #[must_use]
    pub fn forwarding(&self) -> Self {
        Self { forward: true, ..self.clone() }
    }

    /// Returns a handle whose requests may overtake the writes in flight of this shard's handles.
    /// Its reads are still linearizable, and do not wait for those writes to commit.
    #[must_use]
    pub fn unordered(&self) -> Self {
        Self { is_ordered: false, ..self.clone() }
    }

    /// Replicates a command; `then` runs on this shard with the state machine's reply.
    pub fn write(
        &self,
        group: GroupId,
        command: impl Into<Bytes>,
        then: impl FnOnce(Outcome) + 'static,
    ) {
        self.submit(group, Op::Write(command.into()), Box::new(then));
    }

    /// Runs a linearizable query; `then` runs on this shard with the reply.
    pub fn read(
        &self,
        group: GroupId,
        query: impl Into<Bytes>,
        then: impl FnOnce(Outcome) + 'static,
    ) {
        self.submit(group, Op::Read(query.into()), Box::new(then));
    }

    /// Runs an administrative operation like [`crate::Client::admin`]; `then` runs on this shard
    /// with the reply.
    pub fn admin(&self, group: GroupId, step: AdminOp, then: impl FnOnce(Outcome) + 'static) {
        self.submit(group, Op::Admin(Box::new(step)), Box::new(then));
    }

    /// Replicates a command. Completes with the state machine's reply.
    pub fn write_async(&self, group: GroupId, command: impl Into<Bytes>) -> LocalPending {
        self.submit_async(group, Op::Write(command.into()))
    }

    /// Runs a linearizable query. Completes with the state machine's reply.
    pub fn read_async(&self, group: GroupId, query: impl Into<Bytes>) -> LocalPending {
        self.submit_async(group, Op::Read(query.into()))
    }

    /// Runs a linearizable query on this node, like [`crate::Client::read_on_follower`].
    pub fn read_on_follower_async(&self, group: GroupId, query: impl AsRef<[u8]>) -> LocalPending {
        let (address, op) = follower_read(group, query.as_ref(), self.view());
        self.submit_async(address, op)
    }

    /// Runs an administrative operation like [`crate::Client::admin`].
    pub fn admin_async(&self, group: GroupId, step: AdminOp) -> LocalPending {
        self.submit_async(group, Op::Admin(Box::new(step)))
    }

    /// Like [`ShardHandle::admin_async`], but completes with a typed result instead of text.
    pub fn admin_step<T>(
        &self,
        group: GroupId,
        step: AdminStep<T>,
    ) -> impl Future<Output = Result<T, AdminStepError>> + use<T> {
        let (group, op) = step.request(group, self.view());
        let pending = self.submit_async(group, op);
        async move { step.decode(pending.await) }
    }

    /// Starts a task on this shard, like [`Engine::spawn_on`](crate::Engine::spawn_on). Neither the
    /// future nor its output has to be `Send`.
    pub fn spawn<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> TaskHandle<T> {
        self.inner.tasks.spawn(future)
    }

    /// Returns a future that completes `duration` after this call.
    pub fn sleep(&self, duration: Duration) -> Sleep {
        self.inner.timers.sleep(duration)
    }

    /// Listens for TCP connections on this shard's ring. It sets `SO_REUSEPORT`, so all shards can
    /// bind the same address, and the kernel spreads the connections over them. Another process of
    /// the same user can do so too, unnoticed.
    ///
    /// # Errors
    /// The error of the operating system, for example if the address is in use.
    pub fn bind(&self, address: SocketAddr) -> io::Result<ShardListener> {
        ShardListener::bind(&self.inner.endpoints, address)
    }

    fn submit(&self, group: GroupId, op: Op, then: Callback) {
        let mut queue = self.inner.queue.borrow_mut();
        let key = queue.callbacks.insert(then) as u64;
        self.push(&mut queue, key, group, op);
    }

    fn submit_async(&self, group: GroupId, op: Op) -> LocalPending {
        let mut queue = self.inner.queue.borrow_mut();
        let slot = queue.awaited.insert();
        self.push(&mut queue, AWAITED | slot as u64, group, op);
        LocalPending { inner: Rc::clone(&self.inner), slot: Some(slot) }
    }

    #[inline]
    fn push(&self, queue: &mut Queue, mut key: u64, group: GroupId, op: Op) {
        if queue.requests.is_empty() {
            // A task of glommio's own runs while the loop is paused.
            runtime::resume_loop();
        }
        if matches!(op, Op::Write(_)) {
            key |= WRITE;
            queue.writes += 1;
        }
        let caller = Caller::Handle { key, follows: self.is_ordered && queue.writes > 0 };
        let reply_to = ReplyTo::Shard { shard: self.inner.shard, caller };
        queue.requests.push(Request { group, op, reply_to, forward: self.forward });
    }

    pub(super) fn tasks(&self) -> &Scheduler {
        &self.inner.tasks
    }

    pub(super) fn timers(&self) -> &Timers {
        &self.inner.timers
    }

    pub(super) fn endpoints(&self) -> &RefCell<Endpoints> {
        &self.inner.endpoints
    }

    /// Returns the number of requests in flight.
    pub(super) fn outstanding(&self) -> usize {
        self.inner.queue.borrow().outstanding()
    }

    /// Whether requests are waiting to be taken.
    pub(super) fn has_requests(&self) -> bool {
        !self.inner.queue.borrow().requests.is_empty()
    }

    /// Appends the requests submitted since the last call to `out`, unless the tasks are in the
    /// middle of a sweep.
    pub(super) fn take_requests(&self, out: &mut Vec<Request>) {
        if self.inner.tasks.release_requests() {
            let requests = &mut self.inner.queue.borrow_mut().requests;
            if out.is_empty() { std::mem::swap(out, requests) } else { out.append(requests) }
        }
    }

    /// Wakes the task that awaits a request, or runs its callback, which may submit new requests.
    pub(super) fn complete(&self, key: u64, outcome: Outcome) {
        let (mut queue, slot) = (self.inner.queue.borrow_mut(), (key & (WRITE - 1)) as usize);
        queue.writes -= usize::from(key & WRITE != 0);
        if key & AWAITED != 0 {
            let waker = queue.awaited.complete(slot, outcome);
            drop(queue);
            return waker.into_iter().for_each(|waker| self.tasks().contain(|| waker.wake()));
        }
        let then = queue.callbacks.try_remove(slot);
        drop(queue);
        if let Some(then) = then {
            self.tasks().contain(|| then(outcome));
        }
    }
}

impl std::fmt::Debug for ShardHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardHandle").field("shard", &self.inner.shard).finish_non_exhaustive()
    }
}

/// A request in flight from a [`ShardHandle`], to be awaited on the same shard.
///
/// The request is submitted when this is created, not when it is first polled, so requests keep the
/// order of their calls. Dropping it does not cancel the request.
#[must_use = "the outcome says whether the request had an effect"]
pub struct LocalPending {
    inner: Rc<Inner>,
    /// `None` once the outcome was returned.
    slot: Option<usize>,
}

impl Future for LocalPending {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let Some(slot) = self.slot else { panic!("`LocalPending` polled after completion") };
        let outcome = self.inner.queue.borrow_mut().awaited.poll(slot, context.waker());
        if outcome.is_ready() {
            self.slot = None;
        }
        outcome
    }
}

impl Drop for LocalPending {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.inner.queue.borrow_mut().awaited.abandon(slot);
        }
    }
}

impl std::fmt::Debug for LocalPending {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalPending").field("shard", &self.inner.shard).finish_non_exhaustive()
    }
}
