//! Maps each path to a handler function, and to the callers that may use it.

use std::convert::Infallible;
use std::future::{Future, Ready, ready};
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{self, Poll};

use bytes::Bytes;
use prost::Message;
use tokio::sync::mpsc::{self, Sender};
use tonic::body::Body;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{Grpc, StreamingService, UnaryService};
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use super::audit::{self, Record};
use super::context::Access::{PerRequest, Public, Root, RootWithQuorum, User};
use super::context::{Access, Context, Origin};
use super::status::{GrpcError, too_large};
use super::{REQUEST_BYTES_MAX, REQUIRE_LEADER, Shared};
use super::{auth, cluster, concurrency, health, json, kv, lease, maintenance, watch};
use crate::store::auth::{Caller, Identity};

/// Responses buffered per stream before backpressure applies.
const RESPONSES_MAX: usize = 16;

/// Routes the HTTP requests of one connection to the services.
#[derive(Clone)]
pub(crate) struct Router {
    shared: Arc<Shared>,
    /// The caller of requests without a token.
    caller: Caller,
    /// `None` in the listener's router, which serves no request.
    pub(super) origin: Option<Origin>,
}

/// Adapts a handler function to a bidirectional streaming call.
struct Stream<S, F, R>(S, F, PhantomData<fn() -> R>);

impl<S: Clone, Q, R, F, A> StreamingService<Q> for Stream<S, F, R>
where
    F: Fn(S, Streaming<Q>, Sender<Result<R, Status>>) -> A,
    A: Future<Output = ()> + Send + 'static,
{
    type Response = R;
    type ResponseStream = ReceiverStream<Result<R, Status>>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<Q>>) -> Self::Future {
        let (responses, responses_rx) = mpsc::channel(RESPONSES_MAX);
        tokio::spawn((self.1)(self.0.clone(), request.into_inner(), responses));
        ready(Ok(Response::new(ReceiverStream::new(responses_rx))))
    }
}

/// Adapts a handler function to a unary call.
struct Unary<S, F>(S, F);

impl<S: Clone, Q, R, F, A> UnaryService<Q> for Unary<S, F>
where
    F: Fn(S, Q) -> A,
    A: Future<Output = Result<R, GrpcError>> + Send + 'static,
{
    type Response = R;
    type Future = BoxFuture<Response<R>, Status>;

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        let response = (self.1)(self.0.clone(), request.into_inner());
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

/// Returns the size of the request if `response` is tonic's error for an oversized one.
fn oversized(response: &http::Response<Body>) -> Option<usize> {
    let status = Status::from_header_map(response.headers())?;
    let (_, rest) = status.message().split_once("too large: found ")?;
    rest.split(' ').next()?.parse().ok().filter(|_| status.code() == Code::OutOfRange)
}

/// A gRPC request that is about to be handled.
struct Call(Router, http::Request<Body>);

impl Call {
    async fn identify(self, access: Access) -> Result<(Context, http::Request<Body>), Status> {
        let (Router { shared, caller, origin }, (head, body)) = (self.0, self.1.into_parts());
        let context = Context::identify(shared, caller, origin, &head.headers, access).await?;
        Ok((context, http::Request::from_parts(head, body)))
    }

    fn unary<S, Q, R, F, A>(self, access: Access, handler: F) -> ResponseFuture
    where
        S: From<Context> + Clone + Send + 'static,
        Q: Message + Default + Send + Sync + 'static,
        R: Message + Send + Sync + 'static,
        F: Fn(S, Q) -> A + Copy + Send + 'static,
        A: Future<Output = Result<R, GrpcError>> + Send + 'static,
    {
        self.audited(access, handler, |_| None)
    }

    /// Like [`Call::unary`], and logs each request for which `describe` returns a text.
    fn audited<S, Q, R, F, A>(
        self,
        access: Access,
        handler: F,
        describe: fn(&Q) -> Option<String>,
    ) -> ResponseFuture
    where
        S: From<Context> + Clone + Send + 'static,
        Q: Message + Default + Send + Sync + 'static,
        R: Message + Send + Sync + 'static,
        F: Fn(S, Q) -> A + Copy + Send + 'static,
        A: Future<Output = Result<R, GrpcError>> + Send + 'static,
    {
        // The check follows the body, which a client can delay until it has lost its rights.
        let checked = move |context: Context, request| async move {
            context.check(access).await?;
            let record = describe(&request).map(|command| Record::new(&context, &command));
            let result = handler(context.into(), request).await;
            record.into_iter().for_each(|record| record.finish(&result));
            result
        };
        Box::pin(async move {
            let response = match self.identify(access).await {
                Ok((context, request)) => codec().unary(Unary(context, checked), request).await,
                Err(status) => status.into_http(),
            };
            Ok(oversized(&response).map_or(response, |bytes| too_large(bytes).into_http()))
        })
    }

    fn stream<S, Q, R, F, A>(self, access: Access, handler: F) -> ResponseFuture
    where
        S: From<Context> + Clone + Send + 'static,
        Q: Message + Default + Send + Sync + 'static,
        R: Message + Send + Sync + 'static,
        F: Fn(S, Streaming<Q>, Sender<Result<R, Status>>) -> A + Send + 'static,
        A: Future<Output = ()> + Send + 'static,
    {
        Box::pin(async move {
            let admitted = async {
                let (context, request) = self.identify(access).await?;
                context.check(access).await?;
                Ok::<_, Status>((context, request))
            };
            Ok(match admitted.await {
                Ok((context, request)) => {
                    codec().streaming(Stream(context.into(), handler, PhantomData), request).await
                }
                Err(status) => status.into_http(),
            })
        })
    }
}

impl Router {
    pub(crate) fn new(shared: Shared) -> Self {
        Self { shared: Arc::new(shared), caller: Caller::Anonymous, origin: None }
    }

    /// Returns the router for a connection.
    pub(crate) fn for_client(&self, origin: Origin) -> Self {
        Self { origin: Some(origin), ..self.clone() }
    }

    /// Returns the router for a connection whose client certificate has this common name.
    pub(crate) fn for_user(self, name: Option<String>) -> Self {
        let user = |name| Caller::User(Arc::new(Identity { name, generation: None }));
        Self { caller: name.map_or(Caller::Anonymous, user), ..self }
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

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), Infallible>> {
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
            let (shared, uri) = (Arc::clone(&self.shared), request.uri().clone());
            return Box::pin(async move { Ok(health::page(&shared, &uri).await) });
        }
        let leader = request.headers().get(REQUIRE_LEADER).is_some_and(|value| value == "true");
        if leader && !self.shared.has_leader() {
            return Box::pin(ready(Ok(Status::unavailable("etcdserver: no leader").into_http())));
        }
        route(Call(self.clone(), request), &path, leader)
    }
}

/// `leader` says whether the client requires a leader.
fn route(call: Call, path: &str, leader: bool) -> ResponseFuture {
    match path.strip_prefix("/etcdserverpb.").unwrap_or(path) {
        "KV/Range" => call.unary(PerRequest, kv::range),
        "KV/Put" => call.unary(PerRequest, kv::put),
        "KV/DeleteRange" => call.audited(PerRequest, kv::delete, audit::delete),
        "KV/Txn" => call.audited(PerRequest, kv::txn, audit::txn),
        "KV/Compact" => {
            call.audited(RootWithQuorum, kv::compact, |it| Some(format!("Compact {}", it.revision)))
        }
        "Watch/Watch" => call.stream(PerRequest, move |context, requests, responses| {
            watch::serve(context, requests, responses, leader)
        }),
        "Lease/LeaseGrant" => call.unary(PerRequest, lease::grant),
        "Lease/LeaseRevoke" => call.unary(PerRequest, lease::revoke),
        "Lease/LeaseTimeToLive" => call.unary(PerRequest, lease::time_to_live),
        "Lease/LeaseLeases" => call.unary(PerRequest, lease::leases),
        "Lease/LeaseKeepAlive" => call.stream(PerRequest, lease::keep_alive),
        "Cluster/MemberAdd" => call.audited(RootWithQuorum, cluster::add, |it| {
            Some(format!("MemberAdd {}", it.peer_urls.join(",")))
        }),
        "Cluster/MemberRemove" => call.audited(RootWithQuorum, cluster::remove, |it| {
            Some(format!("MemberRemove {:x}", it.id))
        }),
        "Cluster/MemberUpdate" => call.audited(RootWithQuorum, cluster::update, |it| {
            Some(format!("MemberUpdate {:x}", it.id))
        }),
        "Cluster/MemberList" => call.unary(User, cluster::list),
        "Cluster/MemberPromote" => call.audited(RootWithQuorum, cluster::promote, |it| {
            Some(format!("MemberPromote {:x}", it.id))
        }),
        "Maintenance/Status" => call.unary(User, maintenance::status),
        "Maintenance/Alarm" => call.unary(User, maintenance::alarm),
        "Maintenance/Defragment" => call.unary(Root, maintenance::defragment),
        "Maintenance/Hash" => call.unary(Root, maintenance::hash),
        "Maintenance/HashKV" => call.unary(Root, maintenance::hash_kv),
        "Maintenance/Snapshot" => call.stream(Root, maintenance::snapshot),
        "Maintenance/MoveLeader" => call.unary(Root, maintenance::move_leader),
        "Auth/Authenticate" => call.unary(Public, auth::authenticate),
        "Auth/AuthEnable" => call.unary(PerRequest, auth::enable),
        "Auth/AuthDisable" => call.unary(PerRequest, auth::disable),
        "Auth/AuthStatus" => call.unary(PerRequest, auth::status),
        // These two are checked before they spend time on bcrypt.
        "Auth/UserAdd" => call.unary(RootWithQuorum, auth::add_user),
        "Auth/UserChangePassword" => call.unary(RootWithQuorum, auth::set_password),
        "Auth/UserGet" => call.unary(PerRequest, auth::user),
        "Auth/UserList" => call.unary(PerRequest, auth::users),
        "Auth/UserDelete" => call.unary(PerRequest, auth::delete_user),
        "Auth/UserGrantRole" => call.unary(PerRequest, auth::grant_role),
        "Auth/UserRevokeRole" => call.unary(PerRequest, auth::revoke_role),
        "Auth/RoleAdd" => call.unary(PerRequest, auth::add_role),
        "Auth/RoleGet" => call.unary(PerRequest, auth::role),
        "Auth/RoleList" => call.unary(PerRequest, auth::roles),
        "Auth/RoleDelete" => call.unary(PerRequest, auth::delete_role),
        "Auth/RoleGrantPermission" => call.unary(PerRequest, auth::grant_permission),
        "Auth/RoleRevokePermission" => call.unary(PerRequest, auth::revoke_permission),
        "/v3lockpb.Lock/Lock" => call.unary(PerRequest, concurrency::lock),
        "/v3lockpb.Lock/Unlock" => call.unary(PerRequest, concurrency::unlock),
        "/v3electionpb.Election/Campaign" => call.unary(PerRequest, concurrency::campaign),
        "/v3electionpb.Election/Proclaim" => call.unary(PerRequest, concurrency::proclaim),
        "/v3electionpb.Election/Leader" => call.unary(PerRequest, concurrency::leader),
        "/v3electionpb.Election/Observe" => call.stream(PerRequest, concurrency::observe),
        "/v3electionpb.Election/Resign" => call.unary(PerRequest, concurrency::resign),
        "/grpc.health.v1.Health/Check" => call.unary(Public, health::check),
        "/grpc.health.v1.Health/Watch" => call.stream(Public, health::watch),
        _ => {
            let text = format!("chainfire does not implement {path}");
            Box::pin(ready(Ok(Status::unimplemented(text).into_http())))
        }
    }
}
