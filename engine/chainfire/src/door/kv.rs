//! The service `KV`.

use std::sync::Arc;

use tonic::Code;

use super::status::Refused;
use super::{Shared, unexpected};
use crate::api::request_op::Request;
use crate::api::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use crate::machine::Machine;
use crate::store::command::What;
use crate::store::{Reading, Reply, Store, StoreError, check_form};

/// Transactions within each other, the outermost among them. What reads the log takes a hundred
/// messages within each other, and each transaction is two.
const DEPTH_MAX: usize = 40;
/// Conditions and reads of more than one key, in a transaction and all within it: what its three
/// lists can have. Conditions, and all in one that writes, are gone through in one go.
const SPANS_MAX: usize = 3 * 128;
/// Keys that are read in one go: well below a millisecond.
const KEYS_AT_ONCE: usize = 2000;

/// Reads what `begin` says, as it is at one revision, a part at a time: between the parts the node
/// does what else there is.
async fn read(
    door: &Shared,
    serializable: bool,
    begin: impl Fn(&Store) -> Result<Reading, StoreError> + Clone + Send + 'static,
) -> Result<Reading, Refused> {
    let mut is_again = false;
    loop {
        let begin = begin.clone();
        let first = move |machine: &Machine| {
            let mut reading = begin(&machine.store)?;
            // Not the first time: readers that overlap would keep everything for ever.
            if is_again {
                machine.store.pin(&mut reading);
            }
            let more = machine.store.go_on(&mut reading, KEYS_AT_ONCE)?;
            Ok::<_, StoreError>((reading, more))
        };
        let (mut reading, mut more) = if serializable {
            door.node.local(move |machine| first(machine)).await?
        } else {
            door.node.read(first).await?
        }?;
        loop {
            if !more {
                return Ok(reading);
            }
            let next = move |machine: &mut Machine| {
                let more = machine.store.go_on(&mut reading, KEYS_AT_ONCE)?;
                Ok::<_, StoreError>((reading, more))
            };
            match door.node.local(next).await? {
                Ok(went_on) => (reading, more) = went_on,
                // The rest was forgotten meanwhile: once more.
                Err(StoreError::Compacted) => break,
                Err(error) => return Err(error.into()),
            }
        }
        is_again = true;
    }
}

pub(super) async fn range(
    door: Arc<Shared>,
    request: RangeRequest,
) -> Result<RangeResponse, Refused> {
    let serializable = request.serializable;
    let begin = move |store: &Store| store.begin_range(&request);
    let found = read(&door, serializable, begin).await?.range();
    Ok(RangeResponse { header: door.header(found.header), ..found })
}

pub(super) async fn put(door: Arc<Shared>, request: PutRequest) -> Result<PutResponse, Refused> {
    check_room(&door)?;
    let Reply::Put(done) = door.command(What::Put(request)).await? else {
        return Err(unexpected());
    };
    Ok(PutResponse { header: door.header(done.header), ..done })
}

pub(super) async fn delete(
    door: Arc<Shared>,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Refused> {
    let Reply::Delete(done) = door.command(What::Delete(request)).await? else {
        return Err(unexpected());
    };
    Ok(DeleteRangeResponse { header: door.header(done.header), ..done })
}

pub(super) async fn txn(door: Arc<Shared>, request: TxnRequest) -> Result<TxnResponse, Refused> {
    if is_deeper(&request, DEPTH_MAX) {
        let text = format!("etcdserver: more than {DEPTH_MAX} transactions within each other");
        return Err(Refused(Code::InvalidArgument, text));
    }
    if has_gap(&request) {
        // etcd names what is missing so.
        return Err(StoreError::KeyNotFound.into());
    }
    // Before anything waits: a short text may hold operations that take a hundred times as much.
    check_form(&request)?;
    if spans(&request) > SPANS_MAX {
        return Err(StoreError::TooManyOps.into());
    }
    if puts(&request) {
        check_room(&door)?;
    }
    if reads_only(&request) {
        // Nothing is written, so nothing need be in the log.
        let request = Arc::new(request);
        let asked = Arc::clone(&request);
        let read = read(&door, false, move |store| store.begin_txn(&asked)).await?;
        let done = read.txn(&request);
        return Ok(TxnResponse { header: door.header(done.header), ..done });
    }
    let Reply::Txn(done) = door.command(What::Txn(request)).await? else {
        return Err(unexpected());
    };
    Ok(TxnResponse { header: door.header(done.header), ..done })
}

pub(super) async fn compact(
    door: Arc<Shared>,
    request: CompactionRequest,
) -> Result<CompactionResponse, Refused> {
    let (header, _) = door.done(What::Compact(request)).await?;
    Ok(CompactionResponse { header })
}

/// Whether the store may take more. Each node decides for itself what it lets in: what the group
/// has taken is never refused.
fn check_room(door: &Shared) -> Result<(), Refused> {
    let text = "etcdserver: mvcc: database space exceeded";
    if door.is_full() { Err(Refused::new(Code::ResourceExhausted, text)) } else { Ok(()) }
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

/// Whether an operation of it, or of a transaction within it, is such. An empty one is `None`.
fn any(txn: &TxnRequest, is: &impl Fn(Option<&Request>) -> bool) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::Txn(txn)) => any(txn, is),
        request => is(request.as_ref()),
    })
}

fn has_gap(txn: &TxnRequest) -> bool {
    any(txn, &|request| request.is_none())
}

fn puts(txn: &TxnRequest) -> bool {
    any(txn, &|request| matches!(request, Some(Request::Put(_))))
}

fn reads_only(txn: &TxnRequest) -> bool {
    !any(txn, &|request| !matches!(request, Some(Request::Range(_))))
}
