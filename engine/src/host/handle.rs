//! Requests from code that runs on a shard: no hop, no lock, no atomic.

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

/// What to do with an outcome, on the shard that asked.
type Callback = Box<dyn FnOnce(Outcome)>;

/// Something to run on a shard.
pub(crate) struct ShardTask(pub(crate) Box<dyn FnOnce(&ShardHandle) + Send>);

/// A shard, seen by code that runs on it. Requests to groups of the same shard do not leave the
/// core; others take the mesh. Cheap to clone; keep it in a callback to go on from there.
#[derive(Clone)]
pub struct ShardHandle(Rc<Inner>);

/// What all handles of a shard share. The view is counted once here and not by every handle: its
/// count is written by all shards, and each write takes it from the others.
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
    /// Something was written since nothing was under way.
    wrote: bool,
}

impl ShardHandle {
    pub(crate) fn new(shard: usize, view: Arc<NodeView>) -> Self {
        Self(Rc::new(Inner { shard, view, queue: RefCell::default() }))
    }

    /// The number of this shard on its node, from zero.
    #[must_use]
    pub fn shard(&self) -> usize {
        self.0.shard
    }

    /// What the node knows of itself, the cluster and the leaders.
    #[must_use]
    pub fn view(&self) -> &NodeView {
        &self.0.view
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

    /// Answers a query linearizably; `then` runs on this shard with the answer.
    pub fn read(
        &self,
        group: GroupId,
        query: impl Into<Bytes>,
        then: impl FnOnce(Outcome) + 'static,
    ) {
        self.submit(group, Op::Read(query.into()), Box::new(then));
    }

    /// Takes a step of an operator, as [`crate::Client::admin`] does; `then` runs on this shard
    /// with the answer.
    pub fn admin(&self, group: GroupId, step: AdminOp, then: impl FnOnce(Outcome) + 'static) {
        self.submit(group, Op::Admin(Box::new(step)), Box::new(then));
    }

    fn submit(&self, group: GroupId, op: Op, then: Callback) {
        let mut queue = self.0.queue.borrow_mut();
        let key = queue.next;
        queue.next += 1;
        queue.wrote = matches!(op, Op::Write(_)) || queue.wrote && !queue.callbacks.is_empty();
        queue.callbacks.insert(key, then);
        let caller = Caller::Handle { key, follows: queue.wrote };
        let reply_to = ReplyTo::Shard { shard: self.0.shard, caller };
        queue.requests.push(Request { group, op, reply_to });
    }

    /// Requests made and not yet answered.
    pub(super) fn outstanding(&self) -> usize {
        self.0.queue.borrow().callbacks.len()
    }

    /// Whether requests were made since they were last taken.
    pub(super) fn has_requests(&self) -> bool {
        !self.0.queue.borrow().requests.is_empty()
    }

    /// The requests made since the last call.
    pub(super) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.0.queue.borrow_mut().requests)
    }

    /// Runs the callback of a request. It may make new requests.
    pub(super) fn complete(&self, key: u64, outcome: Outcome) {
        let then = self.0.queue.borrow_mut().callbacks.remove(&key);
        if let Some(then) = then {
            then(outcome);
        }
    }
}

impl std::fmt::Debug for ShardHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardHandle").field("shard", &self.0.shard).finish_non_exhaustive()
    }
}
