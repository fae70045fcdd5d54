//! etcd's gRPC services, the JSON gateway and the HTTP probes.
//!
//! There is no generated code: [`Router`] maps each path to a handler function.

mod audit;
mod auth;
mod authenticator;
mod cluster;
mod comparison;
mod concurrency;
mod context;
mod health;
mod json;
mod kv;
mod lease;
mod maintenance;
mod metrics;
mod queue;
mod router;
mod status;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use prost::Message;

use crate::api::ResponseHeader;
use crate::backup_schedule::BackupSchedule;
use crate::machine::Machine;
use crate::node::{Condition, NodeHealth, NodeStatus, RaftNode};
use crate::security::ClientPort;
use crate::store::command::What;
use crate::store::{Command, Rejection, Reply};
pub(crate) use authenticator::{Authenticator, BCRYPT_COST, PASSWORD_BYTES_MAX};
pub(crate) use context::Origin;
pub(crate) use router::Router;
use status::GrpcError;

/// Maximum request size, in bytes. Larger than the command size limit.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// How long a request that can be served without a quorum waits for one.
const OPTIONAL_QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
/// The metadata key with which a client asks for an error instead of waiting for a leader.
const REQUIRE_LEADER: &str = "hasleader";

/// Coarse node state, updated periodically, so that its watchers are not woken by every commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Availability {
    /// A leader is known.
    HasLeader,
    /// No leader is known.
    NoLeader,
    /// The node has stopped.
    Stopped,
}

/// State shared by all services.
pub(crate) struct Shared {
    pub(crate) node: RaftNode<Machine>,
    pub(crate) status: tokio::sync::watch::Receiver<NodeStatus>,
    pub(crate) availability: tokio::sync::watch::Receiver<Availability>,
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// Store size above which puts are rejected.
    pub(crate) quota_bytes: usize,
    /// Current store size.
    pub(crate) bytes: Arc<AtomicUsize>,
    /// Leader changes observed since startup.
    pub(crate) leader_changes: Arc<AtomicU64>,
    /// Client proposals that failed or have an unknown outcome.
    pub(crate) proposals_failed: AtomicU64,
    /// Voters whose keys differed from this member's at the last comparison.
    pub(crate) diverged: Arc<AtomicUsize>,
    /// The peer URLs in the configuration file, by member ID.
    pub(crate) peers: BTreeMap<u64, String>,
    pub(crate) authenticator: Authenticator,
    pub(crate) client_port: ClientPort,
    /// This member has yet to find authentication enabled, as `root_password_file` demands.
    pub(crate) is_enabling_auth: Arc<AtomicBool>,
    pub(crate) backups: Option<Arc<BackupSchedule>>,
    /// Interval between progress notifications, for watches that request them.
    pub(crate) progress_interval: Duration,
}

impl Shared {
    /// Returns a sentence for each weakness of the peer port and of the client port.
    pub(crate) fn security_warnings(&self) -> Vec<String> {
        self.node.security_warnings().into_iter().chain(self.client_port.warnings()).collect()
    }

    /// Completes a response header, keeping the revision that the store set.
    fn header(&self, header: Option<ResponseHeader>) -> Option<ResponseHeader> {
        let revision = header.map_or(0, |header| header.revision);
        self.header_at(revision)
    }

    fn header_at(&self, revision: i64) -> Option<ResponseHeader> {
        let (cluster_id, member_id) = (self.cluster_id, self.member_id);
        let raft_term = self.status.borrow().term.0;
        Some(ResponseHeader { cluster_id, member_id, revision, raft_term })
    }

    /// Returns whether the node is running and knows a leader.
    fn has_leader(&self) -> bool {
        let status = self.status.borrow();
        status.leader.is_some() && !status.stopped
    }

    fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.quota_bytes
    }

    /// Checks this node's quota before proposing. Committed commands are never subject to it.
    fn check_quota(&self) -> Result<(), GrpcError> {
        let text = "etcdserver: mvcc: database space exceeded";
        if self.is_full() {
            Err(GrpcError::new(tonic::Code::ResourceExhausted, text))
        } else {
            Ok(())
        }
    }

    /// Returns whether this member's keys differ from those of most other voters.
    fn has_diverged(&self) -> bool {
        let diverged = self.diverged.load(Ordering::Relaxed);
        diverged > 0
            && diverged >= self.node.inspect_health(|health| health.voters.len().div_ceil(2))
    }

    /// Fails if full disks keep this node from completing a write.
    fn check_disks(&self) -> Result<(), GrpcError> {
        let check = |health: &NodeHealth| {
            let full = health.count(Condition::DiskFull);
            let blocks_quorum = full > 0 && health.voters.len() - full < health.quorum();
            if health.condition != Condition::DiskFull && !blocks_quorum {
                return Ok(());
            }
            let text = format!("etcdserver: no space left on device, write not applied: {health}");
            Err(GrpcError(tonic::Code::ResourceExhausted, text))
        };
        self.node.inspect_health(check)
    }

    /// Runs a linearizable read, or a local one if `serializable` is set.
    async fn read<R: Send + 'static>(
        &self,
        serializable: bool,
        read: impl FnOnce(&Machine) -> R + Send + 'static,
    ) -> Result<R, GrpcError> {
        if serializable {
            return Ok(self.node.local(move |machine| read(machine)).await?);
        }
        self.node.read(read).await.map_err(|error| status::read_failure(error, self.has_leader()))
    }

    /// Runs a linearizable read if a quorum is available, and otherwise a local one.
    async fn read_if_possible<R: Send + 'static>(
        &self,
        read: impl FnOnce(&Machine) -> R + Clone + Send + 'static,
    ) -> Result<R, GrpcError> {
        if self.has_leader() {
            let confirmed = self.node.read(read.clone());
            if let Ok(Ok(result)) = tokio::time::timeout(OPTIONAL_QUORUM_TIMEOUT, confirmed).await {
                return Ok(result);
            }
        }
        self.read(true, read).await
    }

    /// Proposes an encoded entry and returns the store's verdict.
    async fn propose(&self, entry: Vec<u8>) -> Result<Result<Reply, Rejection>, GrpcError> {
        self.check_disks()?;
        let reply = self.node.propose(entry).await.inspect_err(|_| {
            self.proposals_failed.fetch_add(1, Ordering::Relaxed);
        });
        reply.map_err(|error| status::write_failure(error, self.has_leader()))
    }

    /// Returns the header for a `Reply::Done`.
    fn header_of(&self, reply: &Reply) -> Result<Option<ResponseHeader>, GrpcError> {
        match reply {
            Reply::Done(revision) => Ok(self.header_at(*revision)),
            _ => Err(unexpected()),
        }
    }

    /// Proposes a compaction or a member record, which has no caller, and returns the header.
    async fn done(&self, what: What) -> Result<Option<ResponseHeader>, GrpcError> {
        self.header_of(&self.propose(Command { what: Some(what) }.encode_to_vec()).await??)
    }
}

/// The error for a store reply that does not match its command.
fn unexpected() -> GrpcError {
    GrpcError::new(tonic::Code::Internal, "chainfire: unexpected store reply; report this bug")
}
