//! Incremental range scans at a fixed revision. A scan blocks the node's thread and one request may
//! read the whole store many times, so it runs in bounded steps.

use std::sync::Arc;

use bytes::Bytes;

use super::Store;
use super::error::StoreError;
use super::keys::seen;
use crate::api::request_op::Request;
use crate::api::response_op::Response;
use crate::api::{
    KeyValue, RangeRequest, RangeResponse, ResponseHeader, ResponseOp, SortOrder, SortTarget,
    TxnRequest, TxnResponse,
};

/// No further range starts once the results exceed this size. A single range is not limited.
const FOUND_BYTES_MAX: usize = 256 << 20;

/// A scan in progress over one or more ranges.
#[derive(Debug)]
pub(crate) struct RangeScan {
    /// The revision of the store when it began.
    revision: i64,
    ranges: Vec<RangeRequest>,
    /// The results, one per range.
    found: Vec<RangeResponse>,
    /// Index of the current range.
    place: usize,
    /// The key at which the current range resumes.
    next: Option<Bytes>,
    /// The branch taken by the transaction and by each nested one.
    path: Vec<bool>,
    /// Result bytes of the completed ranges.
    bytes: usize,
    /// Keeps the store from dropping revisions that the scan has yet to read.
    pin: Option<Arc<()>>,
}

impl RangeScan {
    pub(super) fn new(revision: i64, ranges: Vec<RangeRequest>, path: Vec<bool>) -> Self {
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        let found = vec![RangeResponse { header, ..RangeResponse::default() }; ranges.len()];
        Self { revision, ranges, found, place: 0, next: None, path, bytes: 0, pin: None }
    }

    fn responses(ranges: Vec<RangeRequest>, found: Vec<RangeResponse>) -> Vec<RangeResponse> {
        ranges.iter().zip(found).map(|(range, found)| finished(range, found)).collect()
    }

    /// Returns the response of a completed range scan.
    pub(crate) fn range(self) -> RangeResponse {
        Self::responses(self.ranges, self.found).pop().unwrap_or_default()
    }

    /// Returns the response of a completed read-only transaction.
    pub(crate) fn txn(self, txn: &TxnRequest) -> TxnResponse {
        let mut found = Self::responses(self.ranges, self.found).into_iter();
        txn_response(self.revision, txn, &mut self.path.into_iter(), &mut found)
    }
}

impl Store {
    /// Begins to read a range.
    ///
    /// # Errors
    /// [`StoreError::EmptyKey`], [`StoreError::Compacted`], [`StoreError::FutureRevision`].
    pub(crate) fn begin_range(&self, range: &RangeRequest) -> Result<RangeScan, StoreError> {
        self.check_range(range)?;
        Ok(RangeScan::new(self.revision(), vec![range.clone()], Vec::new()))
    }

    /// Begins a transaction that writes nothing.
    ///
    /// # Errors
    /// As for one that does.
    pub(crate) fn begin_txn(&self, txn: &TxnRequest) -> Result<RangeScan, StoreError> {
        let path = self.check_txn(txn)?;
        let mut ranges = Vec::new();
        gather(txn, &mut path.iter().copied(), &mut ranges);
        Ok(RangeScan::new(self.revision(), ranges, path))
    }

    /// Blocks sweeping of compacted history until `scan` is dropped.
    pub(crate) fn pin(&self, scan: &mut RangeScan) {
        scan.pin = Some(Arc::clone(&self.pins));
    }

    /// Scans at most `keys_max` keys. Returns whether more remain.
    ///
    /// # Errors
    /// [`StoreError::Compacted`] if the revision was swept meanwhile, or [`StoreError::TooLong`].
    pub(crate) fn advance_scan(
        &self,
        scan: &mut RangeScan,
        mut keys_max: usize,
    ) -> Result<bool, StoreError> {
        while let Some(range) = scan.ranges.get(scan.place) {
            let revision = if range.revision > 0 { range.revision } else { scan.revision };
            if revision < self.swept() {
                return Err(StoreError::Compacted);
            }
            if scan.bytes > FOUND_BYTES_MAX {
                return Err(StoreError::TooLong);
            }
            let from = scan.next.take().unwrap_or_else(|| range.key.clone());
            let found = &mut scan.found[scan.place];
            scan.next = self.read(range, &from, revision, &mut keys_max, found);
            if scan.next.is_some() {
                return Ok(true);
            }
            scan.bytes += found.kvs.iter().map(|kv| weight(range, kv)).sum::<usize>();
            scan.place += 1;
        }
        Ok(false)
    }

    /// Reads a whole range inside a write transaction, including the transaction's earlier writes.
    pub(super) fn found(&self, range: &RangeRequest) -> RangeResponse {
        let revision = if range.revision > 0 { range.revision } else { i64::MAX };
        let mut found = RangeResponse::default();
        self.read(range, &range.key, revision, &mut usize::MAX.clone(), &mut found);
        finished(range, found)
    }

    /// Reads from a key on; returns the one from which there is more.
    fn read(
        &self,
        range: &RangeRequest,
        from: &Bytes,
        revision: i64,
        keys_max: &mut usize,
        found: &mut RangeResponse,
    ) -> Option<Bytes> {
        let enough = limit(range).filter(|_| is_by_key(range) && !range.count_only);
        let (enough, mut next) = (enough.unwrap_or(usize::MAX), None);
        self.keys.visit_all(from, &range.range_end, revision, |key, change| {
            if *keys_max == 0 {
                next = Some(key.clone());
                return false;
            }
            *keys_max -= 1;
            let Some(change) = change else { return true };
            found.count += 1;
            if !range.count_only && is_wanted(range, change.revision, change.created) {
                if found.kvs.len() < enough {
                    found.kvs.extend(seen(key, change));
                } else {
                    found.more = true;
                }
            }
            true
        });
        next
    }
}

/// Returns the bytes that a key adds to a response.
fn weight(range: &RangeRequest, kv: &KeyValue) -> usize {
    size_of::<KeyValue>() + kv.key.len() + if range.keys_only { 0 } else { kv.value.len() }
}

fn limit(range: &RangeRequest) -> Option<usize> {
    usize::try_from(range.limit).ok().filter(|limit| *limit > 0)
}

fn is_by_key(range: &RangeRequest) -> bool {
    range.sort_target == SortTarget::Key as i32 && range.sort_order != SortOrder::Descend as i32
}

/// Puts the results into the form that the request specifies.
fn finished(range: &RangeRequest, mut found: RangeResponse) -> RangeResponse {
    if !is_by_key(range) {
        sort(&mut found.kvs, range);
        let limit = limit(range).unwrap_or(usize::MAX);
        found.more = found.kvs.len() > limit;
        found.kvs.truncate(limit);
    }
    if range.keys_only {
        found.kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
    }
    found
}

/// The ranges of a transaction, in the order in which they are answered.
fn gather(txn: &TxnRequest, path: &mut impl Iterator<Item = bool>, out: &mut Vec<RangeRequest>) {
    for request in txn.done(path.next().unwrap_or(false)) {
        match request {
            Request::Range(range) => out.push(range.clone()),
            Request::Txn(txn) => gather(txn, path, out),
            Request::Put(_) | Request::DeleteRange(_) => {}
        }
    }
}

fn txn_response(
    revision: i64,
    txn: &TxnRequest,
    path: &mut impl Iterator<Item = bool>,
    found: &mut impl Iterator<Item = RangeResponse>,
) -> TxnResponse {
    let succeeded = path.next().unwrap_or(false);
    let responses = txn.done(succeeded).filter_map(|request| match request {
        Request::Range(_) => found.next().map(Response::Range),
        Request::Txn(txn) => Some(Response::Txn(txn_response(revision, txn, path, found))),
        Request::Put(_) | Request::DeleteRange(_) => None,
    });
    let responses = responses.map(|response| ResponseOp { response: Some(response) }).collect();
    let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
    TxnResponse { header, succeeded, responses }
}

fn is_wanted(range: &RangeRequest, modified: i64, created: i64) -> bool {
    let within = |at: i64, min: i64, max: i64| at >= min && (max == 0 || at <= max);
    within(modified, range.min_mod_revision, range.max_mod_revision)
        && within(created, range.min_create_revision, range.max_create_revision)
}

fn sort(kvs: &mut [KeyValue], range: &RangeRequest) {
    let target = SortTarget::try_from(range.sort_target).unwrap_or(SortTarget::Key);
    let order = |a: &KeyValue, b: &KeyValue| match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    };
    if range.sort_order == SortOrder::Descend as i32 {
        kvs.sort_by(|a, b| order(b, a));
    } else {
        kvs.sort_by(order);
    }
}
