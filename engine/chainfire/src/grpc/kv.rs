//! The `KV` service.

use std::sync::Arc;
use std::time::Duration;

use tonic::Code;

use super::status::GrpcError;
use super::{Shared, unexpected};
use crate::api::request_op::Request;
use crate::api::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use crate::machine::Machine;
use crate::store::command::What;
use crate::store::{RangeScan, Reply, Store, StoreError, validate_txn};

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
    shared: &Shared,
    serializable: bool,
    begin: impl Fn(&Store) -> Result<RangeScan, StoreError> + Clone + Send + 'static,
) -> Result<RangeScan, GrpcError> {
    let mut is_retry = false;
    loop {
        let begin = begin.clone();
        let first = move |machine: &Machine| {
            let mut scan = begin(&machine.store)?;
            // Pin only on retry: overlapping readers would otherwise block sweeping forever.
            if is_retry {
                machine.store.pin(&mut scan);
            }
            let more = machine.store.advance_scan(&mut scan, KEYS_AT_ONCE)?;
            Ok::<_, StoreError>((scan, more))
        };
        let (mut scan, mut more) = if serializable {
            shared.node.local(move |machine| first(machine)).await?
        } else {
            shared.node.read(first).await?
        }?;
        loop {
            if !more {
                return Ok(scan);
            }
            let next = move |machine: &mut Machine| {
                let more = machine.store.advance_scan(&mut scan, KEYS_AT_ONCE)?;
                Ok::<_, StoreError>((scan, more))
            };
            match shared.node.local(next).await? {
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
    shared: Arc<Shared>,
    request: RangeRequest,
) -> Result<RangeResponse, GrpcError> {
    let serializable = request.serializable;
    let begin = move |store: &Store| store.begin_range(&request);
    let found = read(&shared, serializable, begin).await?.range();
    Ok(RangeResponse { header: shared.header(found.header), ..found })
}

pub(super) async fn put(
    shared: Arc<Shared>,
    request: PutRequest,
) -> Result<PutResponse, GrpcError> {
    shared.check_quota()?;
    let Reply::Put(done) = shared.command(What::Put(request)).await? else {
        return Err(unexpected());
    };
    Ok(PutResponse { header: shared.header(done.header), ..done })
}

pub(super) async fn delete(
    shared: Arc<Shared>,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, GrpcError> {
    let Reply::Delete(done) = shared.command(What::Delete(request)).await? else {
        return Err(unexpected());
    };
    Ok(DeleteRangeResponse { header: shared.header(done.header), ..done })
}

pub(super) async fn txn(
    shared: Arc<Shared>,
    request: TxnRequest,
) -> Result<TxnResponse, GrpcError> {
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
    if spans(&request) > SPANS_MAX {
        return Err(StoreError::TooManyOps.into());
    }
    if puts(&request) {
        shared.check_quota()?;
    }
    if reads_only(&request) {
        // Read-only transactions bypass the log.
        let (serializable, request) = (is_serializable(&request), Arc::new(request));
        let asked = Arc::clone(&request);
        let read = read(&shared, serializable, move |store| store.begin_txn(&asked)).await?;
        let done = read.txn(&request);
        return Ok(TxnResponse { header: shared.header(done.header), ..done });
    }
    let Reply::Txn(done) = shared.command(What::Txn(request)).await? else {
        return Err(unexpected());
    };
    Ok(TxnResponse { header: shared.header(done.header), ..done })
}

pub(super) async fn compact(
    shared: Arc<Shared>,
    request: CompactionRequest,
) -> Result<CompactionResponse, GrpcError> {
    let CompactionRequest { revision, physical } = request;
    let (header, _) = shared.done(What::Compact(request)).await?;
    while physical && !shared.node.local(move |machine| machine.is_swept(revision)).await? {
        tokio::time::sleep(SWEEP_POLL_INTERVAL).await;
    }
    Ok(CompactionResponse { header })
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
