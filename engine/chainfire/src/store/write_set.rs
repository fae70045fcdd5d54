//! Transaction validation: no key may be written twice, except by overlapping deletions. The check
//! must be fast, because a request can have hundreds of thousands of operations and blocks apply on
//! every member.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::error::StoreError;
use crate::api::request_op::Request;
use crate::api::{PutRequest, RequestOp, TxnRequest};

/// The keys that a set of operations writes.
#[derive(Default)]
struct WriteSet {
    puts: BTreeSet<Bytes>,
    /// Disjoint, non-adjacent ranges, as start and end. `None` is the end of the keyspace.
    deletions: BTreeMap<Bytes, Option<Bytes>>,
}

impl WriteSet {
    fn put(key: &Bytes) -> Self {
        Self { puts: BTreeSet::from([key.clone()]), deletions: BTreeMap::new() }
    }

    /// The write set of a deletion, with `key` and `end` as in the request.
    fn deletion(key: &Bytes, end: &Bytes) -> Self {
        let end = match &end[..] {
            [] => Some([key, &[0][..]].concat().into()),
            [0] => None,
            _ if end <= key => return Self::default(),
            _ => Some(end.clone()),
        };
        Self { puts: BTreeSet::new(), deletions: BTreeMap::from([(key.clone(), end)]) }
    }

    fn len(&self) -> usize {
        self.puts.len() + self.deletions.len()
    }

    fn deletes(&self, key: &Bytes) -> bool {
        let before = self.deletions.range::<Bytes, _>(..=key).next_back();
        before.is_some_and(|(_, end)| end.as_ref().is_none_or(|end| key < end))
    }

    fn puts_within(&self, from: &Bytes, end: Option<&Bytes>) -> bool {
        let end = end.map_or(Bound::Unbounded, Bound::Excluded);
        self.puts.range::<Bytes, _>((Bound::Included(from), end)).next().is_some()
    }

    /// Adds writes that run together with these. Neither set may put a key that the other writes.
    fn join(&mut self, mut other: Self) -> Result<(), StoreError> {
        // Merge the smaller set into the larger, so that repeated merges stay cheap.
        if self.len() < other.len() {
            std::mem::swap(self, &mut other);
        }
        let clash = other.puts.iter().any(|key| self.puts.contains(key) || self.deletes(key))
            || other.deletions.iter().any(|(from, end)| self.puts_within(from, end.as_ref()));
        if clash {
            return Err(StoreError::DuplicateKey);
        }
        self.add(other);
        Ok(())
    }

    /// Adds the writes of an alternative branch.
    fn add(&mut self, mut other: Self) {
        if self.len() < other.len() {
            std::mem::swap(self, &mut other);
        }
        self.puts.extend(other.puts);
        other.deletions.into_iter().for_each(|(from, end)| self.add_deletion(from, end));
    }

    /// Ranges that overlap or touch become one.
    fn add_deletion(&mut self, mut from: Bytes, mut end: Option<Bytes>) {
        loop {
            let upto = end.as_ref().map_or(Bound::Unbounded, Bound::Included);
            let last = self.deletions.range::<Bytes, _>((Bound::Unbounded, upto)).next_back();
            let Some((start, stop)) = last else { break };
            if stop.as_ref().is_some_and(|stop| *stop < from) {
                break;
            }
            let start = start.clone();
            // Keep the later end. `None` is unbounded.
            if let Some(stop) = self.deletions.remove(&start) {
                end = end.zip(stop).map(|(one, other)| one.max(other));
            }
            from = from.min(start);
        }
        self.deletions.insert(from, end);
    }
}

/// Checks that a put is well formed, regardless of the store's contents.
pub(super) fn check_put(put: &PutRequest) -> Result<(), StoreError> {
    if put.key.is_empty() {
        return Err(StoreError::EmptyKey);
    }
    if put.ignore_value && !put.value.is_empty() {
        return Err(StoreError::ValueProvided);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(StoreError::LeaseProvided);
    }
    Ok(())
}

/// Checks that a transaction is well formed, including the branches that are not taken. The
/// operation limit of a nested transaction is reduced by the outer one's operation count.
pub(super) fn check(txn: &TxnRequest, ops_max: usize) -> Result<(), StoreError> {
    write_set(txn, ops_max).map(drop)
}

fn write_set(txn: &TxnRequest, ops_max: usize) -> Result<WriteSet, StoreError> {
    let ops = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let left = ops_max.checked_sub(ops).ok_or(StoreError::TooManyOps)?;
    if txn.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(StoreError::EmptyKey);
    }
    // Only one of the two branches runs.
    let mut write_set = written_by(&txn.success, left)?;
    write_set.add(written_by(&txn.failure, left)?);
    Ok(write_set)
}

fn written_by(ops: &[RequestOp], ops_max: usize) -> Result<WriteSet, StoreError> {
    let mut all = WriteSet::default();
    for request in ops.iter().filter_map(|op| op.request.as_ref()) {
        match request {
            Request::Range(range) if range.key.is_empty() => return Err(StoreError::EmptyKey),
            Request::Range(_) => {}
            Request::Put(put) => {
                check_put(put)?;
                all.join(WriteSet::put(&put.key))?;
            }
            Request::DeleteRange(delete) if delete.key.is_empty() => {
                return Err(StoreError::EmptyKey);
            }
            Request::DeleteRange(delete) => {
                all.join(WriteSet::deletion(&delete.key, &delete.range_end))?;
            }
            Request::Txn(txn) => all.join(write_set(txn, ops_max)?)?,
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::is_within;

    /// A put, or a deletion up to a key.
    type Op = (Bytes, Option<Bytes>);

    fn key() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(0..3u8, 1..3).prop_map(Bytes::from)
    }

    fn write() -> impl Strategy<Value = Op> {
        (key(), proptest::option::of(prop_oneof![Just(Bytes::new()), key()]))
    }

    proptest! {
        #[test]
        fn keys_clash_as_they_do_when_each_is_compared_with_each(
            lists in proptest::collection::vec(proptest::collection::vec(write(), 0..4), 0..4),
        ) {
            let one = |(key, end): &Op| {
                end.as_ref().map_or_else(|| WriteSet::put(key), |end| WriteSet::deletion(key, end))
            };
            let clash = |a: &Op, b: &Op| match (&a.1, &b.1) {
                (None, None) => a.0 == b.0,
                (None, Some(end)) => is_within(&a.0, &b.0, end),
                (Some(end), None) => is_within(&b.0, &a.0, end),
                (Some(_), Some(_)) => false,
            };
            // The operations within a list are alternatives.
            let mut all = WriteSet::default();
            let mut known: Vec<&Op> = Vec::new();
            for list in &lists {
                let mut either = WriteSet::default();
                list.iter().for_each(|write| either.add(one(write)));
                let clashes = list.iter().any(|a| known.iter().any(|b| clash(a, b)));
                prop_assert_eq!(all.join(either).is_err(), clashes);
                if clashes {
                    return Ok(());
                }
                known.extend(list);
            }
        }
    }
}
