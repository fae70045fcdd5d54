//! Requests from code that runs on a shard, without a thread hop, lock or atomic operation.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use raft_core::GroupId;

use crate::api::admin::AdminOp;
use crate::api::reply::{Caller, ReplyTo, Request};
use crate::api::request::{Op, Outcome};
use crate::api::view::NodeView;

/// Receives an outcome on the shard that submitted the request.
type Callback = Box<dyn FnOnce(Outcome)>;

/// A closure to run on a shard.
pub(crate) struct ShardTask(pub(crate) Box<dyn FnOnce(&ShardHandle) + Send>);

/// Submits requests from a shard's own thread; see [`Engine::run_on`](crate::Engine::run_on).
///
/// Requests to the shard's own groups stay on its core, and others are forwarded. Cloning is cheap:
/// move a clone into a callback to submit further requests.
#[derive(Clone)]
pub struct ShardHandle {
    inner: Rc<Inner>,
    forward: bool,
}

/// The state shared by the handles of a shard. It holds a single reference to the view, because all
/// shards would contend on the view's reference count.
struct Inner {
    shard: usize,
    view: Arc<NodeView>,
    queue: RefCell<Queue>,
}

#[derive(Default)]
struct Queue {
    next: u64,
    requests: Vec<Request>,
    callbacks: BTreeMap<u64, Callback>,
    /// A write was submitted since the handle last had no request in flight.
    wrote: bool,
}

impl ShardHandle {
    pub(crate) fn new(shard: usize, view: Arc<NodeView>) -> Self {
        Self { inner: Rc::new(Inner { shard, view, queue: RefCell::default() }), forward: false }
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

    fn submit(&self, group: GroupId, op: Op, then: Callback) {
        let mut queue = self.inner.queue.borrow_mut();
        let key = queue.next;
        queue.next += 1;
        queue.wrote = matches!(op, Op::Write(_)) || queue.wrote && !queue.callbacks.is_empty();
        queue.callbacks.insert(key, then);
        let caller = Caller::Handle { key, follows: queue.wrote };
        let reply_to = ReplyTo::Shard { shard: self.inner.shard, caller };
        queue.requests.push(Request { group, op, reply_to, forward: self.forward });
    }

    /// Returns the number of requests in flight.
    pub(super) fn outstanding(&self) -> usize {
        self.inner.queue.borrow().callbacks.len()
    }

    /// Whether requests are waiting to be taken.
    pub(super) fn has_requests(&self) -> bool {
        !self.inner.queue.borrow().requests.is_empty()
    }

    /// Takes the requests submitted since the last call.
    pub(super) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.inner.queue.borrow_mut().requests)
    }

    /// Runs the callback of a request, which may submit new requests.
    pub(super) fn complete(&self, key: u64, outcome: Outcome) {
        let then = self.inner.queue.borrow_mut().callbacks.remove(&key);
        if let Some(then) = then {
            then(outcome);
        }
    }
}

impl std::fmt::Debug for ShardHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardHandle").field("shard", &self.inner.shard).finish_non_exhaustive()
    }
}
