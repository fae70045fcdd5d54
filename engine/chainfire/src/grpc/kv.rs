//! The `KV` service.

use std::sync::Arc;
use std::time::Duration;

use tonic::Code;

use super::context::Context;
use super::status::GrpcError;
use super::{Shared, audit, unexpected};
use crate::api::request_op::Request;
use crate::api::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, SortOrder, SortTarget, TxnRequest,
    TxnResponse,
};
use crate::machine::Machine;
use crate::store::auth::Rights;
use crate::store::command::What;
use crate::store::{RangeScan, Rejection, Reply, Store, StoreError, validate_txn};

/// Maximum transaction nesting, counting the outermost. The log decoder allows 100 nested messages,
/// and each transaction takes two.
const DEPTH_MAX: usize = 40;
/// Maximum multi-key comparisons and ranges in a transaction, including nested ones. Comparisons,
/// and the ranges of a transaction that writes, are evaluated without yielding.
const SPANS_MAX: usize = 3 * 128;
/// Keys scanned per step, which takes well under a millisecond.
const KEYS_AT_ONCE: usize = 2000;
/// Interval at which a physical compaction checks whether the history has been freed.
const SWEEP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the scan that `begin` creates at a single revision, yielding to other work between steps.
async fn read(
    context: &Context,
    serializable: bool,
    begin: impl Fn(&Rights<'_>, &Store) -> Result<RangeScan, Rejection> + Clone + Send + 'static,
) -> Result<RangeScan, GrpcError> {
    if serializable {
        context.confirm_auth_state().await?;
    }
    let mut is_retry = false;
    loop {
        let (begin, caller) = (begin.clone(), context.caller().clone());
        let first = move |machine: &Machine| {
            let mut scan = begin(&machine.store.auth().rights(&caller)?, &machine.store)?;
            // Pin only on retry: overlapping readers would otherwise block sweeping forever.
            if is_retry {
                machine.store.pin(&mut scan);
            }
            let more = machine.store.advance_scan(&mut scan, KEYS_AT_ONCE)?;
            Ok::<_, Rejection>((scan, more))
        };
        let (mut scan, mut more) = context.read(serializable, first).await??;
        loop {
            if !more {
                return Ok(scan);
            }
            let next = move |machine: &mut Machine| {
                let more = machine.store.advance_scan(&mut scan, KEYS_AT_ONCE)?;
                Ok::<_, StoreError>((scan, more))
            };
            match context.node.local(next).await? {
                Ok(went_on) => (scan, more) = went_on,
                // The revision was swept during the scan. Start again.
                Err(StoreError::Compacted) => break,
                Err(error) => return Err(error.into()),
            }
        }
        is_retry = true;
    }
}

pub(super) async fn range(
    context: Context,
    request: RangeRequest,
) -> Result<RangeResponse, GrpcError> {
    if has_invalid_sort(&request) {
        return Err(invalid_sort());
    }
    let serializable = request.serializable;
    let begin = move |rights: &Rights<'_>, store: &Store| {
        rights.read(&request.key, &request.range_end)?;
        Ok(store.begin_range(&request)?)
    };
    let found = read(&context, serializable, begin).await?.range();
    Ok(RangeResponse { header: context.header(found.header), ..found })
}

pub(super) async fn put(context: Context, request: PutRequest) -> Result<PutResponse, GrpcError> {
    context.check_quota()?;
    let Reply::Put(done) = context.write(What::Put(request)).await? else {
        return Err(unexpected());
    };
    Ok(PutResponse { header: context.header(done.header), ..done })
}

pub(super) async fn delete(
    context: Context,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, GrpcError> {
    let Reply::Delete(done) = context.write(What::Delete(request.clone())).await? else {
        return Err(unexpected());
    };
    audit::bulk_delete(&context, &request, done.deleted);
    Ok(DeleteRangeResponse { header: context.header(done.header), ..done })
}

pub(super) async fn txn(context: Context, request: TxnRequest) -> Result<TxnResponse, GrpcError> {
    if is_deeper(&request, DEPTH_MAX) {
        let text = format!("etcdserver: transactions nested more than {DEPTH_MAX} levels deep");
        return Err(GrpcError(Code::InvalidArgument, text));
    }
    if has_empty_op(&request) {
        // etcd returns this error for an empty operation.
        return Err(StoreError::KeyNotFound.into());
    }
    // Validate before queueing: a request can decode to a hundred times its size.
    validate_txn(&request)?;
    if any(&request, &|op| matches!(op, Some(Request::Range(range)) if has_invalid_sort(range))) {
        return Err(invalid_sort());
    }
    if spans(&request) > SPANS_MAX {
        return Err(StoreError::TooManyOps.into());
    }
    if puts(&request) {
        context.check_quota()?;
    }
    if reads_only(&request) {
        // Read-only transactions bypass the log.
        let (serializable, request) = (is_serializable(&request), Arc::new(request));
        let asked = Arc::clone(&request);
        let begin = move |rights: &Rights<'_>, store: &Store| {
            rights.txn(store, &asked)?;
            Ok(store.begin_txn(&asked)?)
        };
        let done = read(&context, serializable, begin).await?.txn(&request);
        return Ok(TxnResponse { header: context.header(done.header), ..done });
    }
    let Reply::Txn(done) = context.write(What::Txn(request)).await? else {
        return Err(unexpected());
    };
    Ok(TxnResponse { header: context.header(done.header), ..done })
}

pub(super) async fn compact(
    shared: Arc<Shared>,
    request: CompactionRequest,
) -> Result<CompactionResponse, GrpcError> {
    let CompactionRequest { revision, physical } = request;
    let header = shared.done(What::Compact(request)).await?;
    while physical && !shared.node.local(move |machine| machine.is_swept(revision)).await? {
        tokio::time::sleep(SWEEP_POLL_INTERVAL).await;
    }
    Ok(CompactionResponse { header })
}

/// The store accepts any value, and must keep doing so for the entries of earlier versions.
fn has_invalid_sort(range: &RangeRequest) -> bool {
    !SortOrder::is_valid(range.sort_order) || !SortTarget::is_valid(range.sort_target)
}

fn invalid_sort() -> GrpcError {
    GrpcError::new(Code::InvalidArgument, "etcdserver: invalid sort option")
}

fn is_deeper(txn: &TxnRequest, depth: usize) -> bool {
    let within = |op: &RequestOp| match &op.request {
        Some(Request::Txn(txn)) => is_deeper(txn, depth - 1),
        _ => false,
    };
    depth == 0 || txn.success.iter().chain(&txn.failure).any(within)
}

fn spans(txn: &TxnRequest) -> usize {
    let of_ops = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(Request::Txn(txn)) => spans(txn),
        Some(Request::Range(range)) => usize::from(!range.range_end.is_empty()),
        _ => 0,
    });
    txn.compare.iter().filter(|c| !c.range_end.is_empty()).count() + of_ops.sum::<usize>()
}

/// Returns whether any operation, at any depth, matches. An empty operation is `None`.
fn any(txn: &TxnRequest, is: &impl Fn(Option<&Request>) -> bool) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::Txn(txn)) => any(txn, is),
        request => is(request.as_ref()),
    })
}

fn has_empty_op(txn: &TxnRequest) -> bool {
    any(txn, &|request| request.is_none())
}

fn puts(txn: &TxnRequest) -> bool {
    any(txn, &|request| matches!(request, Some(Request::Put(_))))
}

fn reads_only(txn: &TxnRequest) -> bool {
    !any(txn, &|request| !matches!(request, Some(Request::Range(_))))
}

/// Returns whether a transaction has ranges, and all of them are serializable.
fn is_serializable(txn: &TxnRequest) -> bool {
    let has = |wanted: bool| {
        any(txn, &|request| matches!(request, Some(Request::Range(r)) if r.serializable == wanted))
    };
    has(true) && !has(false)
}
