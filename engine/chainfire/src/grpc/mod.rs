//! etcd's gRPC services, the JSON gateway and the HTTP probes.
//!
//! There is no generated code: [`Router`] maps each path to a handler function.

mod auth;
mod cluster;
mod health;
mod json;
mod kv;
mod lease;
mod maintenance;
mod metrics;
mod status;
mod watch;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::{Future, Ready, ready};
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::sync::mpsc::{self, Sender};
use tonic::body::Body;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{Grpc, StreamingService, UnaryService};
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::api::ResponseHeader;
use crate::machine::Machine;
use crate::node::{Condition, NodeHealth, NodeStatus, RaftNode};
use crate::store::command::What;
use crate::store::{Command, Reply};
use status::GrpcError;

/// Maximum request size, in bytes. Larger than the command size limit.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Responses buffered per stream before backpressure applies.
const RESPONSES_MAX: usize = 16;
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
}

impl Shared {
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

    /// Runs a linearizable read if a quorum is available, and otherwise a local one.
    async fn read_if_possible<R: Send + 'static>(
        &self,
        read: fn(&Machine) -> R,
    ) -> Result<R, GrpcError> {
        if self.has_leader() {
            let confirmed = tokio::time::timeout(OPTIONAL_QUORUM_TIMEOUT, self.node.read(read));
            if let Ok(Ok(result)) = confirmed.await {
                return Ok(result);
            }
        }
        Ok(self.node.local(move |machine| read(machine)).await?)
    }

    /// Proposes a store command and returns its reply.
    async fn command(&self, what: What) -> Result<Reply, GrpcError> {
        self.check_disks()?;
        let command = Command { what: Some(what) }.encode_to_vec();
        let reply = self.node.propose(command).await.inspect_err(|_| {
            self.proposals_failed.fetch_add(1, Ordering::Relaxed);
        });
        Ok(reply??)
    }

    /// Proposes a command that replies with `Reply::Done`. Returns the header and the lease TTL.
    async fn done(&self, what: What) -> Result<(Option<ResponseHeader>, i64), GrpcError> {
        match self.command(what).await? {
            Reply::Done(revision, number) => Ok((self.header_at(revision), number)),
            _ => Err(unexpected()),
        }
    }
}

/// The error for a store reply that does not match its command.
fn unexpected() -> GrpcError {
    GrpcError::new(tonic::Code::Internal, "chainfire: unexpected store reply; report this bug")
}

/// Adapts a handler function to a bidirectional streaming call.
struct Stream<F, R>(Arc<Shared>, F, PhantomData<fn() -> R>);

impl<Q, R, F, A> StreamingService<Q> for Stream<F, R>
where
    Q: Send + 'static,
    R: Send + 'static,
    F: Fn(Arc<Shared>, Streaming<Q>, Sender<Result<R, Status>>) -> A,
    A: Future<Output = ()> + Send + 'static,
{
    type Response = R;
    type ResponseStream = ReceiverStream<Result<R, Status>>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<Q>>) -> Self::Future {
        let (responses, responses_rx) = mpsc::channel(RESPONSES_MAX);
        tokio::spawn((self.1)(Arc::clone(&self.0), request.into_inner(), responses));
        ready(Ok(Response::new(ReceiverStream::new(responses_rx))))
    }
}

/// Routes HTTP requests to the services of one node.
#[derive(Clone)]
pub(crate) struct Router(pub(crate) Arc<Shared>);

/// Adapts a handler function to a unary call.
struct Unary<F>(Arc<Shared>, F);

impl<Q, R, F, A> UnaryService<Q> for Unary<F>
where
    F: Fn(Arc<Shared>, Q) -> A,
    A: Future<Output = Result<R, GrpcError>> + Send + 'static,
{
    type Response = R;
    type Future = BoxFuture<Response<R>, Status>;

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        let response = (self.1)(Arc::clone(&self.0), request.into_inner());
        Box::pin(async move { Ok(Response::new(response.await?)) })
    }
}

type ResponseFuture = BoxFuture<http::Response<Body>, Infallible>;

fn codec<R, Q>() -> Grpc<ProstCodec<R, Q>>
where
    R: Message + Send + 'static,
    Q: Message + Default + Send + 'static,
{
    Grpc::new(ProstCodec::default()).max_decoding_message_size(REQUEST_BYTES_MAX)
}

impl Router {
    /// Serves a unary call.
    fn unary<Q, R, F, A>(&self, request: http::Request<Body>, call: F) -> ResponseFuture
    where
        Q: Message + Default + Send + Sync + 'static,
        R: Message + Send + Sync + 'static,
        F: Fn(Arc<Shared>, Q) -> A + Send + 'static,
        A: Future<Output = Result<R, GrpcError>> + Send + 'static,
    {
        let service = Unary(Arc::clone(&self.0), call);
        Box::pin(async move { Ok(codec().unary(service, request).await) })
    }
}

impl Router {
    /// Serves a streaming call.
    fn stream<Q, R, F, A>(&self, request: http::Request<Body>, run: F) -> ResponseFuture
    where
        Q: Message + Default + Send + Sync + 'static,
        R: Message + Send + Sync + 'static,
        F: Fn(Arc<Shared>, Streaming<Q>, Sender<Result<R, Status>>) -> A + Send + 'static,
        A: Future<Output = ()> + Send + 'static,
    {
        let service = Stream(Arc::clone(&self.0), run, PhantomData);
        Box::pin(async move { Ok(codec().streaming(service, request).await) })
    }
}

impl<B> Service<http::Request<B>> for Router
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<tonic::codegen::StdError>,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> ResponseFuture {
        let request = request.map(Body::new);
        let path = request.uri().path().to_owned();
        if let Some(call) = json::Call::at(&path) {
            return Box::pin(json::serve(self.clone(), call, request));
        }
        let kind = request.headers().get(http::header::CONTENT_TYPE);
        let is_grpc = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
        if !is_grpc || request.version() < http::Version::HTTP_2 {
            let (shared, uri) = (Arc::clone(&self.0), request.uri().clone());
            return Box::pin(async move { Ok(health::page(&shared, &uri).await) });
        }
        let leader = request.headers().get(REQUIRE_LEADER).is_some_and(|value| value == "true");
        if leader && !self.0.has_leader() {
            return Box::pin(ready(Ok(Status::unavailable("etcdserver: no leader").into_http())));
        }
        let call = path.strip_prefix("/etcdserverpb.").unwrap_or(&path);
        match call {
            "KV/Range" => self.unary(request, kv::range),
            "KV/Put" => self.unary(request, kv::put),
            "KV/DeleteRange" => self.unary(request, kv::delete),
            "KV/Txn" => self.unary(request, kv::txn),
            "KV/Compact" => self.unary(request, kv::compact),
            "Watch/Watch" => self.stream(request, move |shared, requests, responses| {
                watch::serve(shared, requests, responses, leader)
            }),
            "Lease/LeaseGrant" => self.unary(request, lease::grant),
            "Lease/LeaseRevoke" => self.unary(request, lease::revoke),
            "Lease/LeaseTimeToLive" => self.unary(request, lease::time_to_live),
            "Lease/LeaseLeases" => self.unary(request, lease::leases),
            "Lease/LeaseKeepAlive" => self.stream(request, lease::keep_alive),
            "Cluster/MemberAdd" => self.unary(request, cluster::add),
            "Cluster/MemberRemove" => self.unary(request, cluster::remove),
            "Cluster/MemberUpdate" => self.unary(request, cluster::update),
            "Cluster/MemberList" => self.unary(request, cluster::list),
            "Cluster/MemberPromote" => self.unary(request, cluster::promote),
            "Maintenance/Status" => self.unary(request, maintenance::status),
            "Maintenance/Alarm" => self.unary(request, maintenance::alarm),
            "Maintenance/Defragment" => self.unary(request, maintenance::defragment),
            "Maintenance/Hash" => self.unary(request, maintenance::hash),
            "Maintenance/HashKV" => self.unary(request, maintenance::hash_kv),
            "Maintenance/Snapshot" => self.stream(request, maintenance::snapshot),
            "Maintenance/MoveLeader" => self.unary(request, maintenance::move_leader),
            "Auth/Authenticate" => self.unary(request, auth::authenticate),
            "Auth/AuthStatus" | "Auth/AuthDisable" | "Auth/UserList" | "Auth/RoleList" => {
                self.unary(request, auth::disabled)
            }
            "/grpc.health.v1.Health/Check" => self.unary(request, health::check),
            _ => {
                let text = format!("chainfire does not implement {path}");
                Box::pin(async move { Ok(Status::unimplemented(text).into_http()) })
            }
        }
    }
}
