//! Executes ranges, puts, deletions and transactions.

use std::cmp::Ordering;

use bytes::Bytes;

use super::error::StoreError;
use super::keys::seen;
use super::{Store, write_set};
use crate::api::compare::TargetUnion;
use crate::api::request_op::Request;
use crate::api::response_op::Response;
use crate::api::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, KeyValue,
    PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};

/// The maximum number of operations in one branch of a transaction.
const OPS_MAX: usize = 128;

/// Checks that a transaction is well formed, regardless of the store's contents.
///
/// # Errors
/// [`StoreError`], if it cannot.
pub(crate) fn validate_txn(txn: &TxnRequest) -> Result<(), StoreError> {
    write_set::check(txn, OPS_MAX)
}

impl TxnRequest {
    /// The operations of the success branch or the failure branch.
    pub(super) fn done(&self, succeeded: bool) -> impl Iterator<Item = &Request> {
        let ops = if succeeded { &self.success } else { &self.failure };
        ops.iter().filter_map(|op| op.request.as_ref())
    }
}

/// A transaction in progress: all its changes have one revision.
pub(super) struct Write<'a> {
    pub(super) store: &'a mut Store,
    pub(super) revision: i64,
    pub(super) changed: bool,
}

impl Write<'_> {
    fn header(&self) -> Option<ResponseHeader> {
        let revision = if self.changed { self.revision } else { self.store.keys.revision };
        Some(ResponseHeader { revision, ..ResponseHeader::default() })
    }

    /// The request was checked.
    pub(super) fn put(&mut self, put: &PutRequest) -> PutResponse {
        let before = self.store.keys.get(&put.key);
        let old_lease = before.as_ref().map_or(0, |kv| kv.lease);
        let lease = if put.ignore_lease { old_lease } else { put.lease };
        let kept = before.as_ref().filter(|_| put.ignore_value).map(|kv| kv.value.clone());
        let value = kept.unwrap_or_else(|| put.value.clone());
        self.store.keys.put(&put.key, &value, lease, self.revision);
        self.changed = true;
        if old_lease != lease {
            let key = Bytes::copy_from_slice(&put.key);
            self.store.leases.bind(&key, old_lease, lease);
        }
        PutResponse { header: self.header(), prev_kv: before.filter(|_| put.prev_kv) }
    }

    pub(super) fn delete(&mut self, delete: &DeleteRangeRequest) -> DeleteRangeResponse {
        let mut gone = Vec::new();
        self.store.keys.visit(&delete.key, &delete.range_end, i64::MAX, |key, change| {
            gone.extend(seen(key, change));
            true
        });
        for kv in &gone {
            self.store.keys.delete(&kv.key, self.revision);
            self.store.leases.bind(&kv.key, kv.lease, 0);
            self.changed = true;
        }
        let (header, deleted) = (self.header(), gone.len() as i64);
        let prev_kvs = if delete.prev_kv { gone } else { Vec::new() };
        DeleteRangeResponse { header, deleted, prev_kvs }
    }

    /// `path` gives the branch to take in this transaction and in each nested one.
    pub(super) fn txn(
        &mut self,
        txn: &TxnRequest,
        path: &mut impl Iterator<Item = bool>,
    ) -> TxnResponse {
        let succeeded = path.next().unwrap_or(false);
        let responses = txn.done(succeeded).map(|request| {
            let response = match request {
                Request::Range(range) => Response::Range(RangeResponse {
                    header: self.header(),
                    ..self.store.found(range)
                }),
                Request::Put(put) => Response::Put(self.put(put)),
                Request::DeleteRange(delete) => Response::DeleteRange(self.delete(delete)),
                Request::Txn(txn) => Response::Txn(self.txn(txn, path)),
            };
            ResponseOp { response: Some(response) }
        });
        let responses = responses.collect();
        TxnResponse { header: self.header(), succeeded, responses }
    }
}

impl Store {
    /// Returns the keys that match a range request.
    ///
    /// # Errors
    /// [`StoreError::EmptyKey`], [`StoreError::Compacted`] or [`StoreError::FutureRevision`].
    pub fn range(&self, range: &RangeRequest) -> Result<RangeResponse, StoreError> {
        let mut scan = self.begin_range(range)?;
        self.advance_scan(&mut scan, usize::MAX)?;
        Ok(scan.range())
    }

    pub(super) fn check_range(&self, range: &RangeRequest) -> Result<(), StoreError> {
        if range.key.is_empty() {
            return Err(StoreError::EmptyKey);
        }
        if range.revision > self.keys.revision {
            return Err(StoreError::FutureRevision);
        }
        if range.revision > 0 && range.revision < self.keys.compacted {
            return Err(StoreError::Compacted);
        }
        Ok(())
    }

    /// Whether a condition holds for every key in its range. If the range has no keys, the
    /// condition is evaluated for a key that was never written.
    fn holds(&self, compare: &Compare) -> bool {
        let (mut any, mut all) = (false, true);
        self.keys.visit(&compare.key, &compare.range_end, i64::MAX, |key, change| {
            any = true;
            all = seen(key, change).is_some_and(|kv| holds_for(compare, &kv));
            all
        });
        let absent = || {
            // A value comparison fails for a missing key, even against the empty value.
            compare.target != CompareTarget::Value as i32
                && holds_for(compare, &KeyValue::default())
        };
        if any { all } else { absent() }
    }

    pub(super) fn check_put(&self, put: &PutRequest) -> Result<(), StoreError> {
        write_set::check_put(put)?;
        if (put.ignore_value || put.ignore_lease) && self.keys.get(&put.key).is_none() {
            return Err(StoreError::KeyNotFound);
        }
        if self.leases.is_known(put.lease) { Ok(()) } else { Err(StoreError::LeaseNotFound) }
    }

    /// Checks that the whole transaction can be applied, because it must be atomic. Its branch and
    /// those of its nested transactions are chosen before anything changes.
    pub(super) fn check_txn(&self, txn: &TxnRequest) -> Result<Vec<bool>, StoreError> {
        validate_txn(txn)?;
        let mut path = Vec::new();
        self.walk(txn, &mut path)?;
        Ok(path)
    }

    fn walk(&self, txn: &TxnRequest, path: &mut Vec<bool>) -> Result<(), StoreError> {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        path.push(succeeded);
        txn.done(succeeded).try_for_each(|request| match request {
            Request::Range(range) => self.check_range(range),
            Request::Put(put) => self.check_put(put),
            Request::DeleteRange(_) => Ok(()),
            Request::Txn(txn) => self.walk(txn, path),
        })
    }
}

fn holds_for(compare: &Compare, kv: &KeyValue) -> bool {
    let with = compare.target_union.as_ref();
    let number = |found: i64| {
        let given = match with {
            Some(
                TargetUnion::Version(n)
                | TargetUnion::CreateRevision(n)
                | TargetUnion::ModRevision(n)
                | TargetUnion::Lease(n),
            ) => *n,
            _ => 0,
        };
        found.cmp(&given)
    };
    let order = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => number(kv.version),
        Ok(CompareTarget::Create) => number(kv.create_revision),
        Ok(CompareTarget::Mod) => number(kv.mod_revision),
        Ok(CompareTarget::Lease) => number(kv.lease),
        Ok(CompareTarget::Value) => match with {
            Some(TargetUnion::Value(given)) => kv.value.cmp(given),
            _ => kv.value.as_ref().cmp(&[]),
        },
        Err(_) => return false,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order == Ordering::Equal,
        Ok(CompareResult::NotEqual) => order != Ordering::Equal,
        Ok(CompareResult::Greater) => order == Ordering::Greater,
        Ok(CompareResult::Less) => order == Ordering::Less,
        Err(_) => false,
    }
}
