//! One Raft group behind async tokio.

mod config;
mod error;
mod found;
mod host;
mod identity;
mod lanes;
mod leading;
mod log;
mod looks;
mod newcomer;
mod replica;
mod salvage;
#[cfg(test)]
mod simulation;
mod snapshots;
mod state_machine;
mod status;
mod storage;
mod talk;
mod wire;
mod wishes;

use std::future::Future;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use raft_core::{ConfStep, NodeId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::LocalSet;

pub use config::NodeConfig;
pub use error::{ChangeError, ChangeRefusal, ReadError, StartError, TransferError, WriteError};
pub use found::{FoundError, found};
use host::{Host, Request};
pub use salvage::{SalvageError, Salvaged, salvage};
pub use snapshots::SnapshotFile;
pub use state_machine::{RestoreError, StateMachine};
pub use status::NodeStatus;
use talk::Proposal;
use wishes::Answer;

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
    end: watch::Receiver<()>,
}

impl<M: StateMachine> Clone for RaftNode<M> {
    fn clone(&self) -> Self {
        Self { requests: self.requests.clone(), status: self.status.clone(), end: self.end.clone() }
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
        let (told, started) = oneshot::channel();
        let (alive, end) = watch::channel(());
        let name = format!("chainfire-{}", config.node);
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = match runtime {
                Ok(runtime) => runtime,
                Err(error) => return drop(told.send(Err(StartError::Thread(error)))),
            };
            LocalSet::new().block_on(&runtime, async move {
                match Host::open(config, Arc::new(make), taken).await {
                    Ok((host, status)) => {
                        // If nobody listens any more it ends at once.
                        let _ = told.send(Ok(status));
                        host.run().await;
                    }
                    Err(error) => drop(told.send(Err(error))),
                }
            });
            // Folder and port are free when that is said.
            drop(runtime);
            drop(alive);
        };
        thread::Builder::new().name(name).spawn(run).map_err(StartError::Thread)?;
        let gone = || StartError::Thread(std::io::Error::other("it has ended at once"));
        let status = started.await.map_err(|_| gone())??;
        Ok(Self { requests, status, end })
    }

    /// Replicates a command and gives the state machine's reply to it, once it is durable on a
    /// majority and applied here.
    ///
    /// # Errors
    /// [`WriteError`] says whether the command may have been applied.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<M::Reply, WriteError> {
        let (told, reply) = oneshot::channel();
        let wish = Request::Wish(Proposal::Command(command.into()), Answer::Reply(told));
        self.requests.send(wish).await.map_err(|_| WriteError::Stopped)?;
        reply.await.unwrap_or(Err(WriteError::Uncertain))
    }

    /// Looks at the state machine when that is linearizable: it shows everything that was answered
    /// before this call. The node does nothing else while `look` runs.
    ///
    /// # Errors
    /// [`ReadError`]; `look` was not called, or has panicked: that fails this call alone.
    pub async fn read<R: Send + 'static>(
        &self,
        look: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let (told, seen) = oneshot::channel();
        let look = move |machine: Result<&mut M, ReadError>| {
            // Who asked may have gone.
            let _ = told.send(machine.and_then(|machine| guarded(|| look(machine))));
        };
        let request = Request::Look(Box::new(look));
        self.requests.send(request).await.map_err(|_| ReadError::Stopped)?;
        seen.await.unwrap_or(Err(ReadError::Stopped))
    }

    /// Looks at the state machine as it is here and now, which may be old. For what belongs to this
    /// node alone it may be changed: never what later commands depend on.
    ///
    /// # Errors
    /// [`ReadError`]; `look` was not called, or has panicked: that fails this call alone.
    pub async fn local<R: Send + 'static>(
        &self,
        look: impl FnOnce(&mut M) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let (told, seen) = oneshot::channel();
        let look = move |machine: &mut M| drop(told.send(guarded(|| look(machine))));
        let request = Request::Local(Box::new(look));
        self.requests.send(request).await.map_err(|_| ReadError::Stopped)?;
        seen.await.unwrap_or(Err(ReadError::Stopped))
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
    pub async fn meet(&self, node: NodeId, address: SocketAddr) {
        let _ = self.requests.send(Request::Meet(node, address)).await;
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
        let (told, done) = oneshot::channel();
        let wish = Request::Wish(Proposal::Change(step), Answer::Done(told));
        self.requests.send(wish).await.map_err(|_| WriteError::Stopped)?;
        done.await.unwrap_or(Err(WriteError::Uncertain.into()))
    }

    /// Hands leadership to another voter; to be asked of the leader.
    ///
    /// # Errors
    /// [`TransferError`]: this node leads on, or did not lead.
    pub async fn transfer(&self, to: NodeId) -> Result<(), TransferError> {
        let (told, done) = oneshot::channel();
        let request = Request::Transfer(to, told);
        self.requests.send(request).await.map_err(|_| TransferError::Stopped)?;
        done.await.unwrap_or(Err(TransferError::Stopped))
    }

    /// Takes a snapshot now; `None` if there could be none. Its file is removed when there are
    /// newer ones.
    pub async fn snapshot(&self) -> Option<SnapshotFile> {
        let (told, taken) = oneshot::channel();
        self.requests.send(Request::Snapshot(told)).await.ok()?;
        taken.await.ok().flatten()
    }

    /// Ends the node, for all who hold it: leadership is handed over, the log is closed, and who
    /// still waits is told what is known.
    pub fn shutdown(&self) -> impl Future<Output = ()> + Send + 'static {
        let (requests, mut end) = (self.requests.clone(), self.end.clone());
        async move {
            // A node that has failed takes nothing, and may still be ending.
            let _ = requests.send(Request::Stop).await;
            // Nothing is ever sent: only the end of the channel counts.
            while end.changed().await.is_ok() {}
        }
    }
}

/// Calls what a caller gave: its panic must not end the node.
fn guarded<R>(look: impl FnOnce() -> R) -> Result<R, ReadError> {
    catch_unwind(AssertUnwindSafe(look)).map_err(|_| ReadError::Panicked)
}
