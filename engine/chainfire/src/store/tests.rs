//! Tests the store against a naive model that copies all keys at every revision.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::command::What;
use super::*;
use crate::api::compare::TargetUnion;
use crate::api::request_op::Request;
use crate::api::{
    Compare, CompareResult, CompareTarget, EventKind, KeyValue, RangeRequest, RequestOp, SortOrder,
    SortTarget,
};

type Keys = BTreeMap<Bytes, KeyValue>;

/// All keys at every revision, from the first one on.
struct Naive(Vec<Keys>);

impl Naive {
    fn now(&self) -> &Keys {
        self.0.last().unwrap()
    }

    /// Changes keys; if any changed there is a new revision.
    fn change(&mut self, change: impl FnOnce(&mut Keys, i64)) {
        let (mut keys, revision) = (self.now().clone(), self.0.len() as i64 + 1);
        change(&mut keys, revision);
        if &keys != self.now() {
            self.0.push(keys);
        }
    }
}

fn naive_put(keys: &mut Keys, key: &Bytes, value: &Bytes, lease: i64, revision: i64) {
    let before = keys.get(key);
    let kv = KeyValue {
        key: key.clone(),
        value: value.clone(),
        create_revision: before.map_or(revision, |kv| kv.create_revision),
        mod_revision: revision,
        version: before.map_or(1, |kv| kv.version + 1),
        lease,
    };
    keys.insert(key.clone(), kv);
}

fn naive_delete(keys: &mut Keys, key: &Bytes, end: &Bytes) {
    keys.retain(|k, _| !is_within(k, key, end));
}

#[derive(Clone, Debug)]
enum Step {
    Put(Bytes, Bytes, i64),
    Delete(Bytes, Bytes),
    Swap { key: Bytes, version: i64, value: Bytes },
    Compact(u8),
    Sweep(u8, usize),
    Revoke(i64),
    Snapshot,
}

fn key() -> impl Strategy<Value = Bytes> {
    "[a-d]{1,2}".prop_map(Bytes::from)
}

fn end() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        2 => Just(Bytes::new()),
        1 => Just(Bytes::from_static(&[0])),
        2 => key(),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let value = || "[x-z]{0,2}".prop_map(Bytes::from);
    prop_oneof![
        6 => (key(), value(), 0..3_i64)
            .prop_map(|(key, value, lease)| Step::Put(key, value, lease)),
        3 => (key(), end()).prop_map(|(key, end)| Step::Delete(key, end)),
        3 => (key(), 0..3_i64, value())
            .prop_map(|(key, version, value)| Step::Swap { key, version, value }),
        1 => any::<u8>().prop_map(Step::Compact),
        1 => (any::<u8>(), 1..20_usize).prop_map(|(part, max)| Step::Sweep(part, max)),
        1 => (1..3_i64).prop_map(Step::Revoke),
        1 => Just(Step::Snapshot),
    ]
}

fn apply(store: &mut Store, what: What) -> Result<Reply, StoreError> {
    apply_at(store, 0, what)
}

fn apply_at(store: &mut Store, at: u64, what: What) -> Result<Reply, StoreError> {
    store.apply(Index(at), &Command { what: Some(what) }.encode_to_vec().into())
}

fn put(key: &Bytes, value: &Bytes, lease: i64) -> PutRequest {
    PutRequest { key: key.clone(), value: value.clone(), lease, ..PutRequest::default() }
}

fn restored(store: &mut Store) -> Store {
    store.begin_snapshot();
    let (mut again, mut more) = (Store::default(), true);
    while more {
        let mut piece = Vec::new();
        more = store.snapshot_chunk(20, &mut piece);
        again.restore_chunk(&piece).unwrap();
    }
    again
}

/// Checks that every readable revision, and the events since it, match the model.
fn compare(store: &Store, naive: &Naive) {
    assert_eq!(store.revision(), naive.0.len() as i64);
    let all =
        RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() };
    for revision in 1..=store.revision() {
        let found = store.range(&RangeRequest { revision, ..all.clone() });
        if revision < store.compacted() {
            assert_eq!(found, Err(StoreError::Compacted));
            continue;
        }
        let keys = &naive.0[revision as usize - 1];
        assert_eq!(found.unwrap().kvs, keys.values().cloned().collect::<Vec<_>>(), "{revision}");
    }
    let from = store.compacted().max(2);
    let mut due = Vec::new();
    for revision in from..=store.revision() {
        let (before, after) = (&naive.0[revision as usize - 2], &naive.0[revision as usize - 1]);
        let all: std::collections::BTreeSet<_> = before.keys().chain(after.keys()).collect();
        let changed = all.into_iter().filter(|key| before.get(*key) != after.get(*key));
        due.extend(changed.map(|key| (revision, key.clone(), after.contains_key(key))));
    }
    let (events, rest) = store.events((&[0], &[0]), from, usize::MAX);
    assert_eq!(rest, None);
    let events = events.into_iter().map(|event| {
        let kv = event.kv.unwrap();
        (kv.mod_revision, kv.key, event.kind == EventKind::Put as i32)
    });
    assert_eq!(events.collect::<Vec<_>>(), due);
}

proptest! {
    #[test]
    fn the_store_does_what_a_naive_one_does(steps in proptest::collection::vec(step(), 1..60)) {
        let (mut store, mut naive) = (Store::default(), Naive(vec![Keys::new()]));
        let mut leases = vec![1, 2];
        for id in [1, 2] {
            apply(&mut store, What::Grant(LeaseTerms { id, ttl: 10 })).unwrap();
        }
        for step in steps {
            match step {
                Step::Put(key, value, lease) => {
                    let done = apply(&mut store, What::Put(put(&key, &value, lease)));
                    if lease == 0 || leases.contains(&lease) {
                        prop_assert!(done.is_ok());
                        naive.change(|keys, at| naive_put(keys, &key, &value, lease, at));
                    } else {
                        prop_assert_eq!(done, Err(StoreError::LeaseNotFound));
                    }
                }
                Step::Delete(key, range_end) => {
                    let request = DeleteRangeRequest {
                        key: key.clone(),
                        range_end: range_end.clone(),
                        prev_kv: true,
                    };
                    let Reply::Delete(done) = apply(&mut store, What::Delete(request)).unwrap()
                    else { panic!("another reply") };
                    let within = |kv: &&KeyValue| is_within(&kv.key, &key, &range_end);
                    let gone = naive.now().values().filter(within);
                    prop_assert_eq!(done.prev_kvs, gone.cloned().collect::<Vec<_>>());
                    naive.change(|keys, _| naive_delete(keys, &key, &range_end));
                }
                Step::Swap { key, version, value } => {
                    let other = Bytes::from([&key[..], b"!"].concat());
                    let compare = Compare {
                        key: key.clone(),
                        target: CompareTarget::Version as i32,
                        target_union: Some(TargetUnion::Version(version)),
                        ..Compare::default()
                    };
                    let op = |request| RequestOp { request: Some(request) };
                    let delete =
                        DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
                    let success = vec![
                        op(Request::Put(put(&key, &value, 0))),
                        op(Request::Put(put(&other, &value, 0))),
                    ];
                    let failure = vec![op(Request::DeleteRange(delete))];
                    let txn = TxnRequest { compare: vec![compare], success, failure };
                    let Reply::Txn(done) = apply(&mut store, What::Txn(txn)).unwrap()
                    else { panic!("another reply") };
                    let holds = naive.now().get(&key).map_or(0, |kv| kv.version) == version;
                    prop_assert_eq!(done.succeeded, holds);
                    naive.change(|keys, at| {
                        if holds {
                            naive_put(keys, &key, &value, 0, at);
                            naive_put(keys, &other, &value, 0, at);
                        } else {
                            naive_delete(keys, &key, &Bytes::new());
                        }
                    });
                }
                Step::Compact(part) => {
                    let revision = store.revision() * i64::from(part) / 255;
                    let before = store.compacted();
                    let request = CompactionRequest { revision, physical: false };
                    let done = apply(&mut store, What::Compact(request));
                    prop_assert_eq!(done.is_ok(), revision > before);
                }
                Step::Sweep(part, changes_max) => {
                    let revision = store.revision() * i64::from(part) / 255;
                    let before = store.bytes();
                    store.sweep(revision, changes_max);
                    prop_assert!(store.swept() <= store.compacted() && store.bytes() <= before);
                }
                Step::Revoke(id) => {
                    let done = apply(&mut store, What::Revoke(id));
                    prop_assert_eq!(done.is_ok(), leases.contains(&id));
                    leases.retain(|known| *known != id);
                    naive.change(|keys, _| keys.retain(|_, kv| kv.lease != id));
                }
                Step::Snapshot => {
                    let again = restored(&mut store);
                    prop_assert_eq!(again.hash(i64::MAX), store.hash(i64::MAX));
                    prop_assert_eq!(again.leases(), store.leases());
                    store = again;
                }
            }
            compare(&store, &naive);
        }
    }
}

#[test]
fn what_nobody_can_see_takes_no_memory() {
    let mut store = Store::default();
    let key = |n: i64| Bytes::from(format!("{}", n % 7));
    (0..70).for_each(|n| drop(apply(&mut store, What::Put(put(&key(n), &"x".into(), 0)))));
    let delete = DeleteRangeRequest { key: key(0), ..DeleteRangeRequest::default() };
    apply(&mut store, What::Delete(delete)).unwrap();
    apply(&mut store, What::Put(put(&key(1), &"x".into(), 0))).unwrap();
    let revision = store.revision();
    apply(&mut store, What::Compact(CompactionRequest { revision, physical: false })).unwrap();
    let full = store.bytes();
    assert!(!store.sweep(1, 1000) && store.bytes() == full, "nothing is that old");
    store.begin_snapshot();
    assert!(!store.sweep(revision, 1000) && store.bytes() == full, "a snapshot needs it");
    store.end_snapshot();
    while store.sweep(revision, 10) {
        assert!(store.bytes() < full);
    }
    // Of the 72 changes, only the newest for each of six keys remains.
    assert!(store.bytes() <= full * 6 / 71, "{} of {full}", store.bytes());
}

#[test]
fn a_key_with_many_changes_is_drawn_in_many_pieces() {
    let mut store = Store::default();
    apply(&mut store, What::Grant(LeaseTerms { id: 1, ttl: 10 })).unwrap();
    for n in 0..100 {
        apply(&mut store, What::Put(put(&"hot".into(), &"x".into(), n % 2))).unwrap();
    }
    store.begin_snapshot();
    let (mut again, mut pieces, mut more) = (Store::default(), 0, true);
    while more {
        let mut piece = Vec::new();
        more = store.snapshot_chunk(1000, &mut piece);
        assert!(piece.len() < 1000);
        again.restore_chunk(&piece).unwrap();
        pieces += 1;
        // Concurrent writes do not appear in the snapshot.
        apply(&mut store, What::Put(put(&"hot".into(), &"y".into(), 0))).unwrap();
    }
    assert!(pieces > 10 && again.revision() == 101);
    assert_eq!(again.hash(i64::MAX), store.hash(101));
    assert_eq!(again.leases()[&1].keys.len(), 1);
    let never_changed = [0x2a, 3, 0x0a, 1, b'a'];
    assert!(Store::default().restore_chunk(&never_changed).is_err());
}

fn filled() -> Store {
    let mut store = Store::default();
    for (key, value) in [("a", "3"), ("b", "1"), ("c", "2"), ("a", "0")] {
        apply(&mut store, What::Put(put(&key.into(), &value.into(), 0))).unwrap();
    }
    store
}

#[test]
fn ranges_are_sorted_filtered_and_cut_as_asked() {
    let store = filled();
    let all =
        || RangeRequest { key: "a".into(), range_end: vec![0].into(), ..RangeRequest::default() };
    let keys = |range: RangeRequest| {
        let found = store.range(&range).unwrap();
        let keys = found.kvs.iter().map(|kv| String::from_utf8(kv.key.to_vec()).unwrap());
        (keys.collect::<String>(), found.more, found.count)
    };
    let by = |target, order| RangeRequest {
        sort_target: target as i32,
        sort_order: order as i32,
        ..all()
    };
    assert_eq!(keys(all()), ("abc".into(), false, 3));
    assert_eq!(keys(RangeRequest { limit: 2, ..all() }), ("ab".into(), true, 3));
    assert_eq!(keys(RangeRequest { limit: 3, ..all() }), ("abc".into(), false, 3));
    assert_eq!(keys(by(SortTarget::Key, SortOrder::Descend)).0, "cba");
    assert_eq!(keys(by(SortTarget::Value, SortOrder::Ascend)).0, "abc");
    assert_eq!(keys(by(SortTarget::Mod, SortOrder::Ascend)).0, "bca");
    assert_eq!(keys(by(SortTarget::Create, SortOrder::Descend)).0, "cba");
    let newest = RangeRequest { limit: 1, ..by(SortTarget::Mod, SortOrder::Descend) };
    assert_eq!(keys(newest), ("a".into(), true, 3));
    assert_eq!(keys(RangeRequest { min_mod_revision: 4, ..all() }).0, "ac");
    assert_eq!(keys(RangeRequest { max_create_revision: 3, ..all() }).0, "ab");
    assert_eq!(keys(RangeRequest { count_only: true, ..all() }), (String::new(), false, 3));
    assert_eq!(keys(RangeRequest { range_end: "A".into(), ..all() }).2, 0);
    let future = store.range(&RangeRequest { revision: 6, ..all() });
    assert_eq!(future, Err(StoreError::FutureRevision));
    assert_eq!(store.range(&RangeRequest::default()), Err(StoreError::EmptyKey));
}

#[test]
fn a_checksum_in_parts_is_the_same() {
    let mut store = filled();
    let whole = store.hash(i64::MAX);
    let (mut hashed, mut parts) = (Hashed::default(), 0);
    loop {
        hashed = store.hash_part(5, hashed, 1);
        parts += 1;
        // Concurrent writes do not affect the hash.
        apply(&mut store, What::Put(put(&"b".into(), &"y".into(), 0))).unwrap();
        if hashed.next.is_none() {
            break;
        }
    }
    assert_eq!((hashed.hash, parts), (whole, 3));
}

#[test]
fn a_transaction_that_cannot_be_done_changes_nothing() {
    let mut store = filled();
    let before = store.hash(i64::MAX);
    let op = |request| RequestOp { request: Some(request) };
    let good = || op(Request::Put(put(&"x".into(), &"1".into(), 0)));
    let bound = op(Request::Put(put(&"y".into(), &"1".into(), 77)));
    let delete = DeleteRangeRequest { key: "w".into(), range_end: "y".into(), prev_kv: false };
    let nested = TxnRequest { success: vec![good()], ..TxnRequest::default() };
    let future = RangeRequest { key: "a".into(), revision: 99, ..RangeRequest::default() };
    let lists = [
        (vec![good(), bound], StoreError::LeaseNotFound),
        (vec![good(), good()], StoreError::DuplicateKey),
        (vec![op(Request::DeleteRange(delete)), good()], StoreError::DuplicateKey),
        (vec![good(), op(Request::Txn(nested))], StoreError::DuplicateKey),
        (vec![good(), op(Request::Range(future))], StoreError::FutureRevision),
        (
            vec![
                op(Request::Range(RangeRequest { key: "a".into(), ..RangeRequest::default() }));
                129
            ],
            StoreError::TooManyOps,
        ),
    ];
    for (success, error) in lists {
        let txn = TxnRequest { success, ..TxnRequest::default() };
        assert_eq!(apply(&mut store, What::Txn(txn)), Err(error));
        assert_eq!((store.hash(i64::MAX), store.revision()), (before, 5));
    }
}

#[test]
fn conditions_hold_as_they_do_in_etcd() {
    let mut store = filled();
    let mut holds = |key: &str, end: &str, target: CompareTarget, result: CompareResult, with| {
        let compare = Compare {
            result: result as i32,
            target: target as i32,
            key: Bytes::copy_from_slice(key.as_bytes()),
            target_union: with,
            range_end: Bytes::copy_from_slice(end.as_bytes()),
        };
        let txn = TxnRequest { compare: vec![compare], ..TxnRequest::default() };
        match apply(&mut store, What::Txn(txn)) {
            Ok(Reply::Txn(done)) => done.succeeded,
            other => panic!("{other:?}"),
        }
    };
    use CompareResult::{Equal, Greater, Less, NotEqual};
    use CompareTarget::{Create, Mod, Value, Version};
    let value = |text: &'static str| Some(TargetUnion::Value(text.into()));
    assert!(
        holds("a", "", Value, Equal, value("0")) && !holds("a", "", Value, Greater, value("0"))
    );
    assert!(holds("a", "", Version, Greater, Some(TargetUnion::Version(1))));
    assert!(holds("a", "", Mod, Equal, Some(TargetUnion::ModRevision(5))));
    assert!(holds("a", "", Create, Less, Some(TargetUnion::CreateRevision(3))));
    // A key that is not there has version zero, and no value at all.
    assert!(holds("q", "", Version, Equal, Some(TargetUnion::Version(0))));
    assert!(
        !holds("q", "", Value, Equal, value("")) && !holds("q", "", Value, NotEqual, value("1"))
    );
    // A comparison on a range must hold for every key.
    assert!(holds("a", "z", Version, Greater, Some(TargetUnion::Version(0))));
    assert!(!holds("a", "z", Version, Equal, Some(TargetUnion::Version(1))));
}

#[test]
fn a_lease_that_was_renewed_in_time_does_not_expire() {
    let mut store = Store::default();
    let grant = || What::Grant(LeaseTerms { id: 7, ttl: 5 });
    let expire = |renewals, renewal_index| What::Expire(Expiry { id: 7, renewals, renewal_index });
    apply_at(&mut store, 1, grant()).unwrap();
    apply_at(&mut store, 2, What::Put(put(&"a".into(), &"1".into(), 7))).unwrap();
    assert_eq!(apply_at(&mut store, 3, What::Renew(7)), Ok(Reply::Renewed { revision: 2, ttl: 5 }));
    apply_at(&mut store, 4, expire(0, 1)).unwrap();
    assert_eq!(store.leases().len(), 1);
    // A lease that has since been granted with the same ID is a different lease.
    apply_at(&mut store, 5, What::Revoke(7)).unwrap();
    apply_at(&mut store, 6, grant()).unwrap();
    apply_at(&mut store, 7, expire(0, 1)).unwrap();
    apply_at(&mut store, 8, What::Put(put(&"a".into(), &"1".into(), 7))).unwrap();
    apply_at(&mut store, 9, expire(0, 6)).unwrap();
    assert!(store.leases().is_empty() && store.revision() == 5);
    assert_eq!(apply_at(&mut store, 10, What::Renew(7)), Err(StoreError::LeaseNotFound));
    // The form of the command in the logs of early releases.
    apply_at(&mut store, 11, grant()).unwrap();
    apply_at(&mut store, 12, expire(0, 0)).unwrap();
    assert!(store.leases().is_empty());
}

#[test]
fn what_is_read_in_parts_is_as_it_was_at_the_beginning() {
    let mut store = Store::default();
    let key = |n: usize| Bytes::from(format!("{:02}", n % 40));
    for n in 0..40 {
        apply(&mut store, What::Put(put(&key(n), &"old".into(), 0))).unwrap();
    }
    let all = RangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        limit: 30,
        ..RangeRequest::default()
    };
    let last = RangeRequest { sort_order: SortOrder::Descend as i32, ..all.clone() };
    for range in [&all, &last] {
        let whole = store.range(range).unwrap();
        let mut scan = store.begin_range(range).unwrap();
        for n in 0.. {
            if !store.advance_scan(&mut scan, 3).unwrap() {
                break;
            }
            let (key, range_end) = (key(n * 7), Bytes::new());
            let delete = DeleteRangeRequest { key: key.clone(), range_end, prev_kv: false };
            apply(&mut store, What::Delete(delete)).unwrap();
            apply(&mut store, What::Put(put(&key, &"new".into(), 0))).unwrap();
        }
        assert_eq!(scan.range(), whole);
    }
    let mut scan = store.begin_range(&all).unwrap();
    assert_eq!(store.advance_scan(&mut scan, 3), Ok(true));
    apply(&mut store, What::Put(put(&key(1), &"new".into(), 0))).unwrap();
    let revision = store.revision();
    apply(&mut store, What::Compact(CompactionRequest { revision, physical: false })).unwrap();
    assert_eq!(store.advance_scan(&mut scan, 3), Ok(true), "it is still there");
    let mut pinned = store.begin_range(&all).unwrap();
    store.pin(&mut pinned);
    store.sweep(revision, 1000);
    assert_eq!(store.advance_scan(&mut scan, 3), Ok(true), "it is kept");
    drop(pinned);
    store.sweep(revision, 1000);
    assert_eq!(store.advance_scan(&mut scan, 3), Err(StoreError::Compacted));
    let (key, range_end) = (all.key.clone(), all.range_end.clone());
    apply(&mut store, What::Delete(DeleteRangeRequest { key, range_end, prev_kv: false })).unwrap();
    let mut scan = store.begin_range(&all).unwrap();
    assert_eq!(store.advance_scan(&mut scan, 3), Ok(true), "keys that are gone take time as well");
}
