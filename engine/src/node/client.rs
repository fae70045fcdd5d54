//! Requests from any thread.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::{GroupId, LogId};

use crate::api::admin::AdminOp;
use crate::api::reply::{ClientReply, ReplyTo, Request};
use crate::api::request::{Op, Outcome, RequestError};
use crate::api::view::NodeView;
use crate::host::mesh::{Mesh, SendError, ShardMessage};
use crate::transport::client::split_connection_id;

/// Sends requests to the groups of a node from any thread, sync or async. Cheap to clone.
///
/// A read that follows a write of this client or of one cloned from it sees that write.
///
/// A node that does not lead a group answers [`RequestError::NotLeader`] and names who does: with
/// several nodes the embedder sends the request there himself, as `examples/three_nodes.rs` does.
#[derive(Clone)]
pub struct Client {
    mesh: Mesh,
    view: Arc<NodeView>,
    /// Shared with the clones; what is inside also with every write under way.
    #[expect(clippy::redundant_allocation, reason = "each of the two counts something else")]
    writes: Arc<Arc<()>>,
}

/// An outcome that is on its way: wait for it with [`Pending::wait`], or `.await` it.
#[derive(Debug)]
#[must_use = "the outcome says whether the request had an effect"]
pub struct Pending(oneshot::Receiver<Outcome>);

/// A node that ends without an answer leaves the fate of the request open.
const UNKNOWN: RequestError =
    RequestError::Uncertain { id: LogId::new(raft_core::Term(0), raft_core::Index(0)) };

impl Pending {
    /// Blocks until the outcome is there.
    ///
    /// # Errors
    /// As [`RequestError`] says; `Uncertain` with entry `0/0` if the node ended meanwhile.
    pub fn wait(self) -> Outcome {
        self.0.recv().unwrap_or(Err(UNKNOWN))
    }

    /// Blocks until the outcome is there, at most this long; `None` if it is not.
    #[must_use]
    pub fn wait_timeout(&self, timeout: Duration) -> Option<Outcome> {
        match self.0.recv_timeout(timeout) {
            Ok(outcome) => Some(outcome),
            Err(oneshot::RecvTimeoutError::Timeout) => None,
            Err(oneshot::RecvTimeoutError::Disconnected) => Some(Err(UNKNOWN)),
        }
    }
}

impl Future for Pending {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        Pin::new(&mut self.0).poll(context).map(|received| received.unwrap_or(Err(UNKNOWN)))
    }
}

impl Client {
    pub(crate) fn new(mesh: Mesh, view: Arc<NodeView>) -> Self {
        Self { mesh, view, writes: Arc::default() }
    }

    /// Replicates a command and answers with the state machine's reply.
    pub fn write(&self, group: GroupId, command: impl Into<Bytes>) -> Pending {
        self.submit(group, Op::Write(command.into()))
    }

    /// Answers a query linearizably.
    pub fn read(&self, group: GroupId, query: impl Into<Bytes>) -> Pending {
        self.submit(group, Op::Read(query.into()))
    }

    /// Takes a step of an operator, on the shard of this group; the answer is text. A group in its
    /// first life stands for whichever life its number has, where a replica is looked at or led.
    pub fn admin(&self, group: GroupId, step: AdminOp) -> Pending {
        self.submit(group, Op::Admin(Box::new(step)))
    }

    /// Ends a client's connection, by [`crate::ConnectionInfo::id`]; what was submitted goes on.
    /// False if its shard has too much to do to be told.
    pub fn disconnect(&self, connection: u64) -> bool {
        let (shard, key) = split_connection_id(connection);
        shard < self.view.shards().len()
            && self.mesh.send(shard, ShardMessage::Disconnect(key)).is_ok()
    }

    /// What the node knows of itself, the cluster and the leaders.
    #[must_use]
    pub fn view(&self) -> &NodeView {
        &self.view
    }

    fn submit(&self, group: GroupId, op: Op) -> Pending {
        let (sender, receiver) = oneshot::channel();
        let reply = ClientReply::new(sender, &op, &self.writes);
        let request = Request { group, op, reply_to: ReplyTo::Client(reply) };
        let message = ShardMessage::Request(request, Instant::now());
        let refused = match self.mesh.send(self.view.shard_of(group), message) {
            Ok(()) => None,
            Err(SendError::Full(message)) => {
                Some((message, RequestError::Busy { retry_after: Duration::from_millis(5) }))
            }
            Err(SendError::Ended(message)) => Some((message, RequestError::Stopped)),
        };
        if let Some((ShardMessage::Request(request, _), error)) = refused {
            if let ReplyTo::Client(reply) = request.reply_to {
                reply.send(Err(error));
            }
        }
        Pending(receiver)
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("node", &self.view.node()).finish_non_exhaustive()
    }
}
