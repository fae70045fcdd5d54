//! One Raft group behind async tokio.

mod bootstrap;
mod config;
mod error;
mod host;
mod identity;
mod joining;
mod leader;
mod log;
mod pending_proposals;
mod pending_reads;
mod replica;
mod rpc;
mod salvage;
#[cfg(test)]
mod simulation;
mod snapshots;
mod state_machine;
mod status;
mod storage;
mod stream;
mod transport;

use std::future::Future;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use raft_core::{ConfStep, NodeId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::LocalSet;

pub use bootstrap::{BootstrapError, bootstrap_from_snapshot, found};
pub use config::NodeConfig;
pub use error::{ChangeError, ChangeRefusal, ReadError, StartError, TransferError, WriteError};
use host::{Host, Request};
use pending_proposals::Responder;
use rpc::Proposal;
pub use salvage::{SalvageError, Salvaged, salvage};
pub use snapshots::SnapshotFile;
pub use state_machine::{RestoreError, StateMachine};
pub use status::NodeStatus;

/// Requests on their way to the thread of the node; beyond it callers wait.
const REQUESTS_MAX: usize = 4096;

/// A member of a Raft group, and what its callers hold of it. Cheap to clone.
///
/// The replica, its log and its connections live on a thread of their own; whatever runtime the
/// callers use never waits for a disk. Any member takes commands and reads: one that does not lead
/// has the leader order them, and answers from its own state.
///
/// Futures may be dropped at any time. A command whose future was dropped may be applied. The node
/// ends with its last handle; [`RaftNode::shutdown`] says when.
pub struct RaftNode<M: StateMachine> {
    requests: mpsc::Sender<Request<M>>,
    status: watch::Receiver<NodeStatus>,
    /// Closes when the thread of the node has let go of everything.
    exited: watch::Receiver<()>,
}

impl<M: StateMachine> Clone for RaftNode<M> {
    fn clone(&self) -> Self {
        Self {
            requests: self.requests.clone(),
            status: self.status.clone(),
            exited: self.exited.clone(),
        }
    }
}

impl<M: StateMachine> std::fmt::Debug for RaftNode<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftNode").field("status", &*self.status.borrow()).finish_non_exhaustive()
    }
}

impl<M: StateMachine> RaftNode<M> {
    /// Starts a node. `make` makes its state machine, empty; it is called again whenever a snapshot
    /// is to be restored.
    ///
    /// # Errors
    /// [`StartError`]: the node does not run, and what was durable is untouched.
    pub async fn start(
        config: NodeConfig,
        make: impl Fn() -> M + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        let (requests, taken) = mpsc::channel(REQUESTS_MAX);
        let (reply_tx, started) = oneshot::channel();
        let (alive, exited) = watch::channel(());
        let name = format!("chainfire-{}", config.node);
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = match runtime {
                Ok(runtime) => runtime,
                Err(error) => return drop(reply_tx.send(Err(StartError::Thread(error)))),
            };
            LocalSet::new().block_on(&runtime, async move {
                match Host::open(config, Arc::new(make), taken).await {
                    Ok((host, status)) => {
                        // If nobody listens any more it ends at once.
                        let _ = reply_tx.send(Ok(status));
                        host.run().await;
                    }
                    Err(error) => drop(reply_tx.send(Err(error))),
                }
            });
            // SnapshotDir and port are free when that is said.
            drop(runtime);
            drop(alive);
        };
        thread::Builder::new().name(name).spawn(run).map_err(StartError::Thread)?;
        let gone = || StartError::Thread(std::io::Error::other("it has ended at once"));
        let status = started.await.map_err(|_| gone())??;
        Ok(Self { requests, status, exited })
    }

    /// Replicates a command and gives the state machine's reply to it, once it is durable on a
    /// majority and applied here.
    ///
    /// # Errors
    /// [`WriteError`] says whether the command may have been applied.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<M::Reply, WriteError> {
        let (reply_tx, reply) = oneshot::channel();
        let request =
            Request::Propose(Proposal::Command(command.into()), Responder::Reply(reply_tx));
        self.requests.send(request).await.map_err(|_| WriteError::Stopped)?;
        reply.await.unwrap_or(Err(WriteError::Uncertain))
    }

    /// Looks at the state machine when that is linearizable: it shows everything that was answered
    /// before this call. The node does nothing else while `look` runs.
    ///
    /// # Errors
    /// [`ReadError`]; `look` was not called, or has panicked: that fails this call alone.
    pub async fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let read = move |machine: Result<&mut M, ReadError>| {
            // Who asked may have gone.
            let _ = reply_tx.send(machine.and_then(|machine| catch_panic(|| read(machine))));
        };
        let request = Request::Read(Box::new(read));
        self.requests.send(request).await.map_err(|_| ReadError::Stopped)?;
        reply_rx.await.unwrap_or(Err(ReadError::Stopped))
    }

    /// Looks at the state machine as it is here and now, which may be old. For what belongs to this
    /// node alone it may be changed: never what later commands depend on.
    ///
    /// # Errors
    /// [`ReadError`]; `look` was not called, or has panicked: that fails this call alone.
    pub async fn local<R: Send + 'static>(
        &self,
        read: impl FnOnce(&mut M) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let read = move |machine: &mut M| drop(reply_tx.send(catch_panic(|| read(machine))));
        let request = Request::Local(Box::new(read));
        self.requests.send(request).await.map_err(|_| ReadError::Stopped)?;
        reply_rx.await.unwrap_or(Err(ReadError::Stopped))
    }

    /// What this node knows about its group.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.status.borrow().clone()
    }

    /// Follows role, leader, commit and members as they change.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<NodeStatus> {
        self.status.clone()
    }

    /// Says where another node is reached, as long as this one runs: for those that its
    /// configuration does not name and [`StateMachine::address`] does not know. Nothing happens if
    /// the node has stopped.
    pub async fn set_peer_address(&self, node: NodeId, address: SocketAddr) {
        let _ = self.requests.send(Request::SetPeerAddress(node, address)).await;
    }

    /// Alias of [`RaftNode::set_peer_address`].
    pub async fn meet(&self, node: NodeId, address: SocketAddr) {
        self.set_peer_address(node, address).await;
    }

    /// Lets a node take part without a vote: it receives the log. Where it is reached must be known
    /// to the others by then, see [`RaftNode::meet`].
    ///
    /// # Errors
    /// [`ChangeError`] says whether the members can have changed.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.change(ConfStep::AddLearner(node)).await
    }

    /// Gives a learner that has caught up a vote.
    ///
    /// # Errors
    /// [`ChangeError`] says whether the members can have changed.
    pub async fn promote(&self, node: NodeId) -> Result<(), ChangeError> {
        self.change(ConfStep::AddVoter(node)).await
    }

    /// Removes a member, for good: one that comes back needs another number and an empty folder. It
    /// ends some seconds later, or after its next start.
    ///
    /// # Errors
    /// [`ChangeError`] says whether the members can have changed.
    pub async fn remove(&self, node: NodeId) -> Result<(), ChangeError> {
        self.change(ConfStep::Remove(node)).await
    }

    async fn change(&self, step: ConfStep) -> Result<(), ChangeError> {
        let (reply_tx, done) = oneshot::channel();
        let request = Request::Propose(Proposal::Change(step), Responder::Done(reply_tx));
        self.requests.send(request).await.map_err(|_| WriteError::Stopped)?;
        done.await.unwrap_or(Err(WriteError::Uncertain.into()))
    }

    /// Hands leadership to another voter; to be asked of the leader.
    ///
    /// # Errors
    /// [`TransferError`]: this node leads on, or did not lead.
    pub async fn transfer(&self, to: NodeId) -> Result<(), TransferError> {
        let (reply_tx, done) = oneshot::channel();
        let request = Request::Transfer(to, reply_tx);
        self.requests.send(request).await.map_err(|_| TransferError::Stopped)?;
        done.await.unwrap_or(Err(TransferError::Stopped))
    }

    /// Takes a snapshot now; `None` if there could be none. Its file is removed when there are
    /// newer ones.
    pub async fn snapshot(&self) -> Option<SnapshotFile> {
        let (reply_tx, taken) = oneshot::channel();
        self.requests.send(Request::Snapshot(reply_tx)).await.ok()?;
        taken.await.ok().flatten()
    }

    /// Ends the node, for all who hold it: leadership is handed over, the log is closed, and who
    /// still waits is told what is known.
    pub fn shutdown(&self) -> impl Future<Output = ()> + Send + 'static {
        let (requests, mut exited) = (self.requests.clone(), self.exited.clone());
        async move {
            // A node that has failed takes nothing, and may still be ending.
            let _ = requests.send(Request::Stop).await;
            // Nothing is ever sent: only the end of the channel counts.
            while exited.changed().await.is_ok() {}
        }
    }
}

/// Calls what a caller gave: its panic must not end the node.
fn catch_panic<R>(read: impl FnOnce() -> R) -> Result<R, ReadError> {
    catch_unwind(AssertUnwindSafe(read)).map_err(|_| ReadError::Panicked)
}
