//! The queue behind a lock or an election, with the key layout of etcd's clients.
//!
//! Each participant has the key `NAME/LEASE`, with the lease ID in hexadecimal, attached to that
//! lease. The key with the lowest create revision is the owner's.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{Notify, oneshot};
use tonic::Code;

use super::context::Context;
use super::status::GrpcError;
use super::{kv, lease, unexpected, watch};
use crate::api::compare::TargetUnion;
use crate::api::request_op::Request;
use crate::api::response_op::Response;
use crate::api::{
    Compare, CompareTarget, DeleteRangeRequest, Event, KeyValue, LeaseGrantRequest, PutRequest,
    RangeRequest, RequestOp, ResponseHeader, SortOrder, SortTarget, TxnRequest, TxnResponse,
};
use crate::machine::Machine;
use crate::watches::WatchUpdate;

/// The TTL of the lease that is granted for a request without one, in seconds.
const DEFAULT_TTL: i64 = 60;

/// A participant's key. The fields are those of `v3electionpb.LeaderKey`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Ticket {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    /// The key's create revision, or 0 if it does not exist.
    #[prost(int64, tag = "3")]
    created: i64,
    #[prost(int64, tag = "4")]
    lease: i64,
}

/// Returns a request for the key of a queue's owner.
pub(super) fn owner(name: &[u8]) -> RangeRequest {
    RangeRequest {
        key: [name, b"/"].concat().into(),
        range_end: [name, b"0"].concat().into(),
        limit: 1,
        sort_target: SortTarget::Create as i32,
        sort_order: SortOrder::Ascend as i32,
        ..RangeRequest::default()
    }
}

/// Returns the first key that the first operation of a transaction read.
fn found(done: &TxnResponse) -> Option<&KeyValue> {
    match done.responses.first()?.response.as_ref()? {
        Response::Range(range) => range.kvs.first(),
        _ => None,
    }
}

fn created_at(key: &Bytes, revision: i64) -> Compare {
    let (target, key) = (CompareTarget::Create as i32, key.clone());
    let target_union = Some(TargetUnion::CreateRevision(revision));
    Compare { target, key, target_union, ..Compare::default() }
}

fn modified_at(key: &Bytes, revision: i64) -> Compare {
    let target_union = Some(TargetUnion::ModRevision(revision));
    Compare { target: CompareTarget::Mod as i32, target_union, ..created_at(key, revision) }
}

impl Ticket {
    pub(super) fn into_key(self) -> Bytes {
        self.key
    }

    /// Runs `success` if the key has this ticket's create revision and `guard` holds, and otherwise
    /// reads the key.
    async fn if_current(
        &self,
        context: &Context,
        guard: Option<Compare>,
        success: Vec<Request>,
    ) -> Result<TxnResponse, GrpcError> {
        let compare = [created_at(&self.key, self.created)].into_iter().chain(guard).collect();
        let get = Request::Range(RangeRequest { key: self.key.clone(), ..RangeRequest::default() });
        let op = |request| RequestOp { request: Some(request) };
        let (success, failure) = (success.into_iter().map(op).collect(), vec![op(get)]);
        kv::txn(context.clone(), TxnRequest { compare, success, failure }).await
    }

    fn put(&self, value: Bytes) -> Request {
        let (key, lease) = (self.key.clone(), self.lease);
        Request::Put(PutRequest { key, value, lease, ..PutRequest::default() })
    }

    /// Replaces the key's value. Fails if the key has been deleted.
    pub(super) async fn set_value(
        &self,
        context: &Context,
        value: Bytes,
    ) -> Result<Option<ResponseHeader>, GrpcError> {
        let done = self.if_current(context, None, vec![self.put(value)]).await?;
        done.succeeded.then_some(done.header).ok_or(GrpcError::unknown("election: not leader"))
    }

    /// Deletes the key, unless it has been created again or `guard` fails.
    pub(super) async fn leave(
        &self,
        context: &Context,
        guard: Option<Compare>,
    ) -> Result<TxnResponse, GrpcError> {
        let delete = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        self.if_current(context, guard, vec![Request::DeleteRange(delete)]).await
    }

    /// Joins the queue, or resumes this lease's place in it. Returns whether the key is new.
    async fn join(&mut self, context: &Context, value: Option<Bytes>) -> Result<bool, GrpcError> {
        // The range makes the request fail at once if the caller may not read the queue.
        let check = Request::Range(RangeRequest { count_only: true, ..owner(&self.name) });
        let put = self.put(value.clone().unwrap_or_default());
        let done = self.if_current(context, None, vec![put, check]).await?;
        if done.succeeded {
            self.created = done.header.ok_or_else(unexpected)?.revision;
            return Ok(true);
        }
        let existing = found(&done).ok_or_else(unexpected)?;
        self.created = existing.create_revision;
        // The put keeps the request that created the key from deleting it.
        self.set_value(context, value.unwrap_or_else(|| existing.value.clone())).await?;
        Ok(false)
    }

    /// Returns the key just ahead of this one in the queue.
    async fn predecessor(
        &self,
        context: &Context,
    ) -> Result<(ResponseHeader, Option<KeyValue>), GrpcError> {
        let (sort_order, max_create_revision) = (SortOrder::Descend as i32, self.created - 1);
        let ahead = RangeRequest { sort_order, max_create_revision, ..owner(&self.name) };
        let done = self.if_current(context, None, vec![Request::Range(ahead)]).await?;
        if !done.succeeded {
            return Err(GrpcError::unknown("mutex: session is expired"));
        }
        let key = found(&done).cloned();
        Ok((done.header.unwrap_or_default(), key))
    }
}

/// Waits until `lease` owns the queue. A candidate in an election has a `value`.
///
/// If the wait fails or the future is dropped, the key is deleted, but only if no request can have
/// been granted with it. A retry on another member may be using the same key.
pub(super) async fn acquire(
    context: Context,
    name: Bytes,
    mut lease: i64,
    value: Option<Bytes>,
) -> Result<(Option<ResponseHeader>, Ticket), GrpcError> {
    if lease == 0 {
        let request = LeaseGrantRequest { id: 0, ttl: DEFAULT_TTL };
        lease = lease::grant(context.clone(), request).await?.id;
    }
    let id = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
    let mut ticket =
        Ticket { key: [&name, id.as_bytes()].concat().into(), name, created: 0, lease };
    let (mut reply_tx, reply_rx) = oneshot::channel();
    // A task outlives a cancelled request, and deletes the key only after the put has completed.
    tokio::spawn(async move {
        // Holds while no other request has resumed the key, or else while the key still waits.
        let mut is_unused = None;
        let result = async {
            let is_new = ticket.join(&context, value).await?;
            is_unused = is_new.then(|| modified_at(&ticket.key, ticket.created));
            loop {
                let (header, ahead) = ticket.predecessor(&context).await?;
                let Some(ahead) = ahead else { return Ok((Some(header), ticket.clone())) };
                if !is_new {
                    is_unused = Some(created_at(&ahead.key, ahead.create_revision));
                }
                let keys = [ahead.key, ticket.key.clone()].map(|key| (key, Bytes::new()));
                let watch = LocalWatch::open(&context, keys.into(), header.revision + 1).await?;
                tokio::select! {
                    changed = watch.next() => drop(changed?),
                    () = reply_tx.closed() => return Err(GrpcError::new(Code::Cancelled, "")),
                }
            }
        };
        let result = result.await;
        if result.is_err() && is_unused.is_some() {
            // If this fails, the key remains until its lease ends.
            let _ = ticket.leave(&context, is_unused.take()).await;
        }
        if matches!(reply_tx.send(result), Err(Ok(_))) && is_unused.is_some() {
            let _ = ticket.leave(&context, is_unused).await;
        }
    });
    reply_rx.await.map_err(|_| unexpected())?
}

/// A watch that a service holds for its caller.
pub(super) struct LocalWatch {
    context: Context,
    stream: u64,
    wake: Arc<Notify>,
}

impl LocalWatch {
    /// Watches each key and range end, from revision `from` on.
    pub(super) async fn open(
        context: &Context,
        ranges: Vec<(Bytes, Bytes)>,
        from: i64,
    ) -> Result<Self, GrpcError> {
        let wake = Arc::new(Notify::new());
        let notify = Arc::clone(&wake);
        let open = move |machine: &mut Machine| {
            let stream = machine.watches.open(notify);
            for (id, (key, end)) in (0..).zip(ranges) {
                machine.watches.add(&machine.store, (stream, id), key, end, from);
            }
            stream
        };
        Ok(Self { context: context.clone(), stream: context.node.local(open).await?, wake })
    }

    /// Waits for the next events. Returns `None` if they have been compacted.
    pub(super) async fn next(&self) -> Result<Option<Vec<Event>>, GrpcError> {
        tokio::select! {
            () = self.wake.notified() => {}
            why = watch::ended(self.context.availability.clone(), false) => {
                return Err(GrpcError::new(Code::Unavailable, why));
            }
        }
        let (stream, caller) = (self.stream, self.context.caller().clone());
        let take = move |machine: &mut Machine| machine.take_updates(stream, &caller);
        let (updates, more) = self.context.node.local(take).await??;
        if more {
            self.wake.notify_one();
        }
        let events = updates.into_iter().map(|(_, update)| match update {
            WatchUpdate::Events(events) => Some(events),
            WatchUpdate::Compacted(_) => None,
        });
        Ok(events.collect::<Option<Vec<_>>>().map(|events| events.concat()))
    }
}

impl Drop for LocalWatch {
    fn drop(&mut self) {
        let (node, stream) = (self.context.node.clone(), self.stream);
        tokio::spawn(async move { node.local(move |machine| machine.watches.close(stream)).await });
    }
}
