//! The `Lock` and `Election` services. They run ordinary requests with the caller's rights.

use bytes::Bytes;
use prost::Message;
use tokio::sync::mpsc::Sender;
use tonic::{Code, Status, Streaming};

use super::context::Context;
use super::kv;
use super::queue::{self, LocalWatch, Ticket};
use super::status::GrpcError;
use crate::api::{DeleteRangeRequest, EventKind, KeyValue, ResponseHeader};

/// The request of `Lock` and `Campaign`. A lock has no value.
#[derive(Clone, PartialEq, Message)]
pub(super) struct AcquireRequest {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(int64, tag = "2")]
    lease: i64,
    #[prost(bytes = "bytes", tag = "3")]
    value: Bytes,
}

/// Holds the key for `Unlock`, and the election's name for `Leader` and `Observe`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct NameRequest {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
}

/// The request of `Proclaim` and `Resign`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LeaderRequest {
    #[prost(message, optional, tag = "1")]
    leader: Option<Ticket>,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Done {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct LockResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct CampaignResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(message, required, tag = "2")]
    leader: Ticket,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct LeaderResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(message, optional, tag = "2")]
    kv: Option<KeyValue>,
}

/// These services of etcd report every error as `UNKNOWN`. `UNAVAILABLE` is kept, so that clients
/// try another member.
fn opaque(GrpcError(code, text): GrpcError) -> GrpcError {
    GrpcError(if code == Code::Unavailable { code } else { Code::Unknown }, text)
}

fn required(leader: Option<Ticket>) -> Result<Ticket, GrpcError> {
    leader.ok_or_else(|| GrpcError::unknown(r#""leader" field must be provided"#))
}

pub(super) async fn lock(
    context: Context,
    lock: AcquireRequest,
) -> Result<LockResponse, GrpcError> {
    let (header, ticket) =
        queue::acquire(context, lock.name, lock.lease, None).await.map_err(opaque)?;
    Ok(LockResponse { header, key: ticket.into_key() })
}

pub(super) async fn unlock(context: Context, request: NameRequest) -> Result<Done, GrpcError> {
    let delete = DeleteRangeRequest { key: request.name, ..DeleteRangeRequest::default() };
    Ok(Done { header: kv::delete(context, delete).await.map_err(opaque)?.header })
}

pub(super) async fn campaign(
    context: Context,
    AcquireRequest { name, lease, value }: AcquireRequest,
) -> Result<CampaignResponse, GrpcError> {
    let (header, leader) =
        queue::acquire(context, name, lease, Some(value)).await.map_err(opaque)?;
    Ok(CampaignResponse { header, leader })
}

pub(super) async fn proclaim(context: Context, request: LeaderRequest) -> Result<Done, GrpcError> {
    let header = required(request.leader)?.set_value(&context, request.value).await;
    Ok(Done { header: header.map_err(opaque)? })
}

pub(super) async fn resign(context: Context, request: LeaderRequest) -> Result<Done, GrpcError> {
    Ok(Done {
        header: required(request.leader)?.leave(&context, None).await.map_err(opaque)?.header,
    })
}

pub(super) async fn leader(
    context: Context,
    election: NameRequest,
) -> Result<LeaderResponse, GrpcError> {
    let mut found = kv::range(context, queue::owner(&election.name)).await.map_err(opaque)?;
    let kv = found.kvs.pop().ok_or_else(|| GrpcError::unknown("election: no leader"))?;
    Ok(LeaderResponse { header: found.header, kv: Some(kv) })
}

pub(super) async fn observe(
    context: Context,
    mut requests: Streaming<NameRequest>,
    responses: Sender<Result<LeaderResponse, Status>>,
) {
    let Ok(election) = requests.message().await else { return };
    if let Err(error) = follow(&context, &election.unwrap_or_default().name, &responses).await {
        let _ = responses.send(Err(error.into())).await;
    }
}

/// Sends the leader's key whenever it or its value changes, until the client disconnects.
async fn follow(
    context: &Context,
    name: &[u8],
    responses: &Sender<Result<LeaderResponse, Status>>,
) -> Result<(), GrpcError> {
    let send = async |revision, kv| {
        // The next wait notices a closed stream.
        let _ =
            responses.send(Ok(LeaderResponse { header: context.header_at(revision), kv })).await;
    };
    'leader: loop {
        let request = queue::owner(name);
        let range = (request.key.clone(), request.range_end.clone());
        let mut found = kv::range(context.clone(), request).await?;
        let revision = found.header.unwrap_or_default().revision;
        let mut leader = found.kvs.first().map(|kv| kv.key.clone());
        if leader.is_some() {
            send(revision, found.kvs.pop()).await;
        }
        let watch = LocalWatch::open(context, vec![range], revision + 1).await?;
        loop {
            let events = tokio::select! {
                events = watch.next() => events?,
                () = responses.closed() => return Ok(()),
            };
            let Some(events) = events else { continue 'leader };
            for (kind, kv) in events.into_iter().filter_map(|event| Some((event.kind, event.kv?))) {
                // The first key of an empty queue is the leader's.
                if *leader.get_or_insert_with(|| kv.key.clone()) != kv.key {
                    continue;
                }
                if kind == EventKind::Delete as i32 {
                    continue 'leader;
                }
                send(kv.mod_revision, Some(kv)).await;
            }
        }
    }
}
