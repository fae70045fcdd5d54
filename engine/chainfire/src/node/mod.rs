//! [`RaftNode`]: a member of a single Raft group with an async API.

mod bootstrap;
mod cluster;
mod config;
mod error;
mod export;
mod handover;
mod health;
mod host;
mod identity;
mod incarnations;
mod joining;
mod leader;
mod listener;
mod log;
mod options;
mod peer_addresses;
mod pending_proposals;
mod pending_reads;
mod quorum_check;
mod recovery;
mod replica;
mod replica_io;
mod rpc;
mod salvage;
#[cfg(test)]
mod simulation;
mod snapshots;
mod state_files;
mod state_machine;
mod status;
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

pub use bootstrap::{BootstrapError, bootstrap_from_snapshot};
pub use config::NodeConfig;
pub use error::{ChangeError, ChangeRefusal, ReadError, StartError, TransferError, WriteError};
pub use health::{Condition, NodeHealth};
use host::{AnswerFn, Host, Request};
#[cfg(feature = "server")]
pub(crate) use identity::{check_data_directory, check_start};
pub(crate) use listener::listen;
pub use options::{NodeOptions, OnWalCorruption};
use pending_proposals::Responder;
use rpc::Proposal;
pub use salvage::{SalvageError, Salvaged, salvage};
pub use snapshots::SnapshotFile;
pub use state_machine::{RestoreError, StateMachine};
pub use status::NodeStatus;

/// Capacity of the request channel. Callers wait while it is full.
const REQUESTS_MAX: usize = 4096;

/// A handle to one member of a Raft group. Cheap to clone.
///
/// The replica, WAL and peer connections run on a dedicated thread, so the caller's runtime never
/// blocks on the disk. Any member accepts proposals and reads: a follower forwards them to the
/// leader for ordering and replies from its own state machine.
///
/// Futures may be dropped at any time, but dropping one does not cancel its command. The node stops
/// when its last handle is dropped; use [`RaftNode::shutdown`] to stop it and wait.
pub struct RaftNode<M: StateMachine> {
    requests: mpsc::Sender<Request<M>>,
    status: watch::Receiver<NodeStatus>,
    health: watch::Receiver<NodeHealth>,
    cluster: net::identity::ClusterIdentity,
    security: net::PortSecurity,
    transfers: net::transfers::TransferTable,
    /// Closes once the node's thread has released its resources.
    exited: watch::Receiver<()>,
}

impl<M: StateMachine> Clone for RaftNode<M> {
    fn clone(&self) -> Self {
        Self {
            requests: self.requests.clone(),
            status: self.status.clone(),
            health: self.health.clone(),
            cluster: self.cluster.clone(),
            security: self.security.clone(),
            transfers: self.transfers.clone(),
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
    /// Starts a node, and returns once it has opened its data directory and bound its peer address.
    /// It does not wait for a leader or for the log to be replayed.
    ///
    /// `make` creates an empty state machine. It is called again for every snapshot restore.
    ///
    /// # Errors
    /// [`StartError`] if the node could not start. Durable data is intact.
    pub async fn start(
        config: NodeConfig,
        make: impl Fn() -> M + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        Self::start_with(config, NodeOptions::default(), make).await
    }

    /// Like [`RaftNode::start`], with further settings.
    ///
    /// # Errors
    /// [`StartError`] if the node could not start. No durable data was deleted.
    pub async fn start_with(
        config: NodeConfig,
        options: NodeOptions,
        make: impl Fn() -> M + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        Self::start_answering(config, options, make, |_, _| Vec::new()).await
    }

    /// Like [`RaftNode::start_with`], with a function that answers the queries of peers.
    pub(crate) async fn start_answering(
        config: NodeConfig,
        options: NodeOptions,
        make: impl Fn() -> M + Send + Sync + 'static,
        answer: AnswerFn<M>,
    ) -> Result<Self, StartError> {
        let (requests, taken) = mpsc::channel(REQUESTS_MAX);
        let (reply_tx, started) = oneshot::channel();
        let (alive, exited) = watch::channel(());
        let name = format!("chainfire-{}", config.node);
        let peer_addr = options.listen.or_else(|| config.address().ok());
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = match runtime {
                Ok(runtime) => runtime,
                Err(error) => return drop(reply_tx.send(Err(StartError::Thread(error)))),
            };
            LocalSet::new().block_on(&runtime, async move {
                match Host::open(config, options, Arc::new(make), answer, taken).await {
                    Ok((host, status, health)) => {
                        let shared =
                            (host.cluster_identity(), host.peer_tls(), host.snapshot_transfers());
                        // If the caller is gone, so are all handles, and `run` returns at once.
                        let _ = reply_tx.send(Ok((status, health, shared)));
                        host.run().await;
                    }
                    Err(error) => drop(reply_tx.send(Err(error))),
                }
            });
            // Release the data directory and port before signalling the exit.
            drop(runtime);
            drop(alive);
        };
        thread::Builder::new().name(name).spawn(run).map_err(StartError::Thread)?;
        let gone = || StartError::Thread(std::io::Error::other("it exited during startup"));
        let (status, health, (cluster, peer_tls, transfers)) =
            started.await.map_err(|_| gone())??;
        let security = net::PortSecurity { peer_addr, peer_tls, client_tls: None };
        Ok(Self { requests, status, health, cluster, security, transfers, exited })
    }

    /// Returns the random UUID that tells this group from others with the same cluster ID. It is
    /// `None` until the members of a new or upgraded group have agreed on it, and then never
    /// changes.
    #[must_use]
    pub fn cluster_uuid(&self) -> Option<u128> {
        self.cluster.state().uuid()
    }

    /// Returns a sentence for each weakness of the peer port, with its remedy: members that it
    /// admits in plaintext, and a certificate that expires within 14 days.
    #[must_use]
    pub fn security_warnings(&self) -> Vec<String> {
        self.security.warnings()
    }

    /// Returns when the certificate of [`NodeConfig::tls`] expires, or its CA.
    #[must_use]
    pub fn certificate_expiry(&self) -> Option<std::time::SystemTime> {
        self.security.certificate_expiry()
    }

    /// Returns the progress of the snapshots that this node is sending, receiving or restoring.
    #[must_use]
    pub fn transfers(&self) -> Vec<net::SnapshotTransfer> {
        self.transfers.list()
    }

    /// Replicates a command and returns the state machine's reply, once the command is durable on a
    /// majority and applied on this node.
    ///
    /// A command that is known not to have been applied is retried across leader changes until
    /// [`NodeConfig::request_timeout`]. It is applied at most once.
    ///
    /// # Errors
    /// After [`WriteError::Uncertain`] the command may have been applied, or may be later. After
    /// any other error it is never applied.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<M::Reply, WriteError> {
        let (reply_tx, reply) = oneshot::channel();
        let request =
            Request::Propose(Proposal::Command(command.into()), Responder::Reply(reply_tx));
        self.requests.send(request).await.map_err(|_| WriteError::Stopped)?;
        reply.await.unwrap_or(Err(WriteError::Uncertain))
    }

    /// Runs `read` on the state machine and returns its result. The read is linearizable: it sees
    /// every write acknowledged by any member before this call.
    ///
    /// `read` blocks the node's thread, so keep it short.
    ///
    /// # Errors
    /// [`ReadError`] if `read` was not called or panicked. A panic fails only this call.
    pub async fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let read = move |machine: Result<&mut M, ReadError>| {
            // The caller may have dropped its future.
            let _ = reply_tx.send(machine.and_then(|machine| catch_panic(|| read(machine))));
        };
        let request = Request::Read(Box::new(read));
        self.requests.send(request).await.map_err(|_| ReadError::Stopped)?;
        reply_rx.await.unwrap_or(Err(ReadError::Stopped))
    }

    /// Runs `read` on the local state machine, which may be stale, and returns its result. Works
    /// without a leader.
    ///
    /// `read` blocks the node's thread. It may modify node-local state, but never state that
    /// [`StateMachine::apply`] depends on.
    ///
    /// # Errors
    /// [`ReadError`] if the node has stopped or `read` panicked. A panic fails only this call.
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

    /// Returns this node's latest view of the group, without contacting its peers.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.status.borrow().clone()
    }

    /// Returns the condition of this node and of each voter, which is a few seconds old at most.
    /// It names the cause when requests time out, such as a lost quorum or a full disk.
    #[must_use]
    pub fn health(&self) -> NodeHealth {
        self.inspect_health(NodeHealth::clone)
    }

    /// Calls `inspect` with the health, without copying it.
    pub(crate) fn inspect_health<R>(&self, inspect: impl FnOnce(&NodeHealth) -> R) -> R {
        if self.status.borrow().stopped {
            let condition = Condition::Unreachable;
            let mut health = NodeHealth { condition, ..self.health.borrow().clone() };
            health.voters.values_mut().for_each(|voter| *voter = condition);
            return inspect(&health);
        }
        inspect(&self.health.borrow())
    }

    /// Sends `data` to the answering function of `peer`. Returns `None` if the peer is unreachable
    /// or too old. The caller must set a timeout.
    #[cfg(feature = "server")]
    pub(crate) async fn query(&self, peer: NodeId, data: Vec<u8>) -> Option<Bytes> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.requests.send(Request::Query(peer, data.into(), reply_tx)).await.ok()?;
        reply_rx.await.ok()
    }

    /// Returns a receiver that is notified whenever the [`NodeStatus`] changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<NodeStatus> {
        self.status.clone()
    }

    /// Accepts `node` as a peer and sets the address to dial it at. Addresses known earlier remain
    /// as fallbacks.
    ///
    /// Call it on every member for a peer that neither [`NodeConfig::members`] nor
    /// [`StateMachine::address`] knows. The address is not persisted. Does nothing if this node has
    /// stopped.
    pub async fn set_peer_address(&self, node: NodeId, address: SocketAddr) {
        let _ = self.requests.send(Request::SetPeerAddress(node, address)).await;
    }

    /// Adds a learner, which receives the log but does not vote. Returns once the change is
    /// committed. The members must know its address: see [`RaftNode::set_peer_address`].
    ///
    /// # Errors
    /// [`ChangeError`] says whether the change may have been applied.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.change(ConfStep::AddLearner(node)).await
    }

    /// Promotes a learner to voter. Returns once the change is committed.
    ///
    /// # Errors
    /// [`ChangeError`] says whether the change may have been applied. Retry after
    /// [`ChangeRefusal::Behind`], which means that the learner is still catching up.
    pub async fn promote(&self, node: NodeId) -> Result<(), ChangeError> {
        self.change(ConfStep::AddVoter(node)).await
    }

    /// Removes a member permanently. Returns once the change is committed.
    ///
    /// The removed node stops a few seconds later, or after its next start. To rejoin, it needs a
    /// new ID and an empty data directory.
    ///
    /// # Errors
    /// [`ChangeError`] says whether the change may have been applied. [`ChangeRefusal::Behind`]
    /// means that the remaining healthy voters would not be a quorum; remove failed members first.
    pub async fn remove(&self, node: NodeId) -> Result<(), ChangeError> {
        self.change(ConfStep::Remove(node)).await
    }

    async fn change(&self, step: ConfStep) -> Result<(), ChangeError> {
        let (reply_tx, done) = oneshot::channel();
        let request = Request::Propose(Proposal::Change(step), Responder::Done(reply_tx));
        self.requests.send(request).await.map_err(|_| WriteError::Stopped)?;
        done.await.unwrap_or(Err(WriteError::Uncertain.into()))
    }

    /// Transfers leadership to the voter `to`, and returns once it is the leader. Call it on the
    /// current leader.
    ///
    /// # Errors
    /// [`TransferError`] if the transfer was rejected or did not complete in time.
    pub async fn transfer(&self, to: NodeId) -> Result<(), TransferError> {
        let (reply_tx, done) = oneshot::channel();
        let request = Request::Transfer(to, reply_tx);
        self.requests.send(request).await.map_err(|_| TransferError::Stopped)?;
        done.await.unwrap_or(Err(TransferError::Stopped))
    }

    /// Takes a snapshot of everything applied on this node, and returns it once it is durable. Only
    /// the two newest snapshot files are kept, so open the file promptly.
    ///
    /// Returns `None` if nothing has been applied, the state machine does not support snapshots,
    /// the write failed or the node has stopped.
    pub async fn snapshot(&self) -> Option<SnapshotFile> {
        let (reply_tx, taken) = oneshot::channel();
        self.requests.send(Request::Snapshot(reply_tx)).await.ok()?;
        taken.await.ok().flatten()
    }

    /// Like [`RaftNode::snapshot`], but streams the snapshot instead of writing a file.
    #[cfg(feature = "server")]
    pub(crate) async fn export_snapshot(&self) -> Option<export::SnapshotExport<M>> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.requests.send(Request::Export(reply_tx)).await.ok()?;
        reply_rx.await.ok()
    }

    /// Stops the node for all handles: transfers leadership, fails pending requests and closes the
    /// WAL. The future resolves once the data directory and peer port are released.
    pub fn shutdown(&self) -> impl Future<Output = ()> + Send + 'static {
        let (requests, mut exited) = (self.requests.clone(), self.exited.clone());
        async move {
            // A failed node has closed the channel but may still be exiting.
            let _ = requests.send(Request::Stop).await;
            // Nothing is sent on this channel; wait for it to close.
            while exited.changed().await.is_ok() {}
        }
    }
}

/// Runs a caller's closure without letting a panic stop the node.
fn catch_panic<R>(read: impl FnOnce() -> R) -> Result<R, ReadError> {
    catch_unwind(AssertUnwindSafe(read)).map_err(|_| ReadError::Panicked)
}
