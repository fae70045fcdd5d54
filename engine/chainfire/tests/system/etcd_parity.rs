//! Differential test: etcd and ChainFire must reply identically to the same requests.
//!
//! It runs the first `etcd` on `PATH`. That should be 3.6, which `interop/go` builds; the tests
//! name the cases in which 3.4 differs.

mod gateway;
mod limits;
mod services;

use std::fmt::Debug;
use std::net::SocketAddr;

use chainfire::Bytes;
use chainfire::api::compare::TargetUnion;
use chainfire::api::request_op::Request;
use chainfire::api::watch_request::RequestUnion;
use chainfire::api::*;
use prost::Message;
use test_support::settings::{scaled, seed};

use crate::support::client::{Answers, Client, Failure};
use crate::support::cluster::{Cluster, Kind};
use crate::support::http;

const KEYS: [&str; 7] = ["a", "aa", "ab", "b", "c", "d", ""];
const ENDS: [&str; 6] = ["", "\0", "ab", "b", "c", "z"];
/// Transactions within transactions.
const DEPTH: u32 = 2;
const VALUES: [&str; 4] = ["", "1", "2", "x"];

/// xorshift64 (Marsaglia).
struct Numbers(u64);

impl Numbers {
    fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % end
    }

    /// True once in so many times.
    fn once_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    fn of(&mut self, all: &[&'static str]) -> Bytes {
        Bytes::from_static(all[self.below(all.len() as u64) as usize].as_bytes())
    }

    fn lease(&mut self) -> i64 {
        if self.once_in(3) { 7 + self.below(3) as i64 } else { 0 }
    }

    /// Mostly none or one that was, now and then one to come.
    fn revision(&mut self, now: i64) -> i64 {
        if self.once_in(2) { 0 } else { now + 2 - self.below(30.min(now as u64 + 2)) as i64 }
    }

    fn put(&mut self) -> PutRequest {
        let ignore_value = self.once_in(8);
        PutRequest {
            key: self.of(&KEYS),
            value: if ignore_value && !self.once_in(9) { Bytes::new() } else { self.of(&VALUES) },
            lease: self.lease(),
            prev_kv: self.once_in(2),
            ignore_value,
            ignore_lease: self.once_in(8),
        }
    }

    fn range(&mut self, now: i64) -> RangeRequest {
        let sort_order = self.below(3) as i32;
        RangeRequest {
            key: self.of(&KEYS),
            range_end: self.of(&ENDS),
            limit: self.below(4) as i64,
            revision: self.revision(now),
            sort_order,
            // Without an order etcd cuts the answer before it sorts it.
            sort_target: if sort_order == 0 { 0 } else { self.below(5) as i32 },
            serializable: self.once_in(2),
            keys_only: self.once_in(5),
            count_only: self.once_in(5),
            min_mod_revision: if self.once_in(6) { now - 5 } else { 0 },
            max_mod_revision: if self.once_in(6) { now - 3 } else { 0 },
            min_create_revision: if self.once_in(6) { now - 9 } else { 0 },
            max_create_revision: if self.once_in(6) { now - 3 } else { 0 },
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = (self.of(&KEYS), self.of(&ENDS));
        DeleteRangeRequest { key, range_end, prev_kv: self.once_in(2) }
    }

    fn compare(&mut self, now: i64) -> Compare {
        let number = now - self.below(6) as i64;
        let small = self.below(3) as i64;
        let (target, with) = match self.below(5) {
            0 => (CompareTarget::Version, TargetUnion::Version(small)),
            1 => (CompareTarget::Create, TargetUnion::CreateRevision(number)),
            2 => (CompareTarget::Mod, TargetUnion::ModRevision(number)),
            3 => (CompareTarget::Value, TargetUnion::Value(self.of(&VALUES))),
            _ => (CompareTarget::Lease, TargetUnion::Lease(self.lease())),
        };
        Compare {
            result: self.below(4) as i32,
            target: target as i32,
            key: self.of(&KEYS),
            target_union: (!self.once_in(9)).then_some(with),
            range_end: if self.once_in(3) { self.of(&ENDS) } else { Bytes::new() },
        }
    }

    fn txn(&mut self, now: i64, depth: u32) -> TxnRequest {
        let compare = (0..self.below(3)).map(|_| self.compare(now)).collect();
        let [success, failure] = [0, 1].map(|_| {
            let op = |numbers: &mut Self| match numbers.below(7) {
                0..3 => Request::Put(numbers.put()),
                // etcd overlooks some of what is put and deleted at once: in transactions beside
                // each other, and in a deletion of everything from a key on.
                3 if depth == DEPTH => {
                    let (key, range_end) = (numbers.of(&KEYS), numbers.of(&["", "ab", "c", "z"]));
                    Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: true })
                }
                4 if depth > 0 => Request::Txn(numbers.txn(now, depth - 1)),
                _ => Request::Range(numbers.range(now)),
            };
            (0..self.below(4)).map(|_| RequestOp { request: Some(op(self)) }).collect()
        });
        TxnRequest { compare, success, failure }
    }
}

/// The same client on both.
struct Both([Client; 2]);

type Told<R> = Result<R, Failure>;

impl Both {
    /// Calls both; the answers without what is theirs alone, which `plain` takes away.
    async fn call<R>(
        &self,
        path: &str,
        request: &(impl Message + Debug),
        plain: impl Fn(&mut R),
    ) -> Told<R>
    where
        R: Message + Default + PartialEq + Debug,
    {
        let call = async |client: &Client| {
            let mut reply = client.call::<R>(path, request).await;
            reply.iter_mut().for_each(&plain);
            reply
        };
        let (theirs, ours) = tokio::join!(call(&self.0[0]), call(&self.0[1]));
        // Of several things that are wrong each names another one.
        let puts = ["KV/Put", "KV/Txn"].contains(&path);
        let same = ours == theirs || puts && ours.is_err() && theirs.is_err();
        assert!(same, "{path} {request:?}\nours   {ours:?}\ntheirs {theirs:?}");
        ours
    }

    async fn watch(&self, create: &WatchCreateRequest) -> Vec<Vec<Event>> {
        let mut all = Vec::new();
        for client in &self.0 {
            let create = RequestUnion::Create(create.clone());
            let wish = WatchRequest { request_union: Some(create) };
            all.push(events(client.stream("Watch/Watch", &wish).await.unwrap()).await);
        }
        all
    }
}

fn plain_header(header: &mut Option<ResponseHeader>) {
    let revision = header.take().map_or(0, |header| header.revision);
    *header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
}

fn plain_txn(txn: &mut TxnResponse) {
    use response_op::Response;
    plain_header(&mut txn.header);
    for response in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
        match response {
            Response::Range(found) => plain_header(&mut found.header),
            Response::Put(done) => plain_header(&mut done.header),
            Response::DeleteRange(done) => plain_header(&mut done.header),
            Response::Txn(txn) => {
                plain_txn(txn);
                // etcd does not fill it in.
                txn.header = None;
            }
        }
    }
}

/// What a watch tells up to the last key, those of one revision by key; nothing if that was
/// compacted.
async fn events(mut answers: Answers) -> Vec<Event> {
    let mut all: Vec<Event> = Vec::new();
    loop {
        let answer = answers.next::<WatchResponse>().await.unwrap().unwrap();
        if answer.compact_revision > 0 {
            return Vec::new();
        }
        all.extend(answer.events);
        if all.last().is_some_and(|event| event.kv.as_ref().unwrap().key == "last") {
            let place =
                |event: &Event| event.kv.as_ref().map(|kv| (kv.mod_revision, kv.key.clone()));
            all.sort_by_key(place);
            return all;
        }
    }
}

/// A real etcd and a ChainFire of one node, which both answer.
struct Pair {
    _clusters: [Cluster; 2],
    addresses: [SocketAddr; 2],
    both: Both,
}

impl Pair {
    /// Returns whether the peer is etcd 3.4, which Debian packages, instead of 3.6.
    fn is_old(&self) -> bool {
        let (_, version) = http(self.addresses[0], "GET /version HTTP/1.0", "");
        version.contains(r#""etcdserver":"3.4."#)
    }
}

/// None if there is no etcd.
async fn pair() -> Option<Pair> {
    test_support::find("etcd")?;
    let clusters = [Kind::Etcd, Kind::ChainFire].map(|kind| Cluster::start(kind, 1, ""));
    let addresses = clusters.each_ref().map(|cluster| cluster.clients[0]);
    let both = Both([clusters[0].client(0).await, clusters[1].client(0).await]);
    Some(Pair { _clusters: clusters, addresses, both })
}

#[tokio::test]
async fn answers_are_those_of_etcd() {
    let Some(pair) = pair().await else { return };
    let both = &pair.both;
    // xorshift never leaves the state 0.
    let (mut numbers, mut now) = (Numbers(seed(0x9e37_79b9).max(1)), 1);
    let mut compacted = 0;
    for _ in 0..scaled(2000_u32) {
        let header = match numbers.below(40) {
            0..12 => {
                let plain = |done: &mut PutResponse| plain_header(&mut done.header);
                both.call("KV/Put", &numbers.put(), plain).await.ok().map(|done| done.header)
            }
            12..20 => {
                let plain = |done: &mut RangeResponse| plain_header(&mut done.header);
                both.call("KV/Range", &numbers.range(now), plain).await.ok().map(|done| done.header)
            }
            20..23 => {
                let plain = |done: &mut DeleteRangeResponse| plain_header(&mut done.header);
                let done = both.call("KV/DeleteRange", &numbers.delete(), plain).await;
                done.ok().map(|done| done.header)
            }
            23..34 => both
                .call("KV/Txn", &numbers.txn(now, DEPTH), plain_txn)
                .await
                .ok()
                .map(|done| done.header),
            34 => {
                let id = 7 + numbers.below(3) as i64;
                let plain = |done: &mut LeaseGrantResponse| plain_header(&mut done.header);
                let grant = LeaseGrantRequest { id, ttl: 5000 };
                both.call("Lease/LeaseGrant", &grant, plain).await.ok().map(|done| done.header)
            }
            35 => {
                let id = 7 + numbers.below(3) as i64;
                let plain = |done: &mut LeaseRevokeResponse| plain_header(&mut done.header);
                let revoke = LeaseRevokeRequest { id };
                both.call("Lease/LeaseRevoke", &revoke, plain).await.ok().map(|done| done.header)
            }
            36 | 37 => {
                let id = 7 + numbers.below(3) as i64;
                let plain = |found: &mut LeaseTimeToLiveResponse| {
                    plain_header(&mut found.header);
                    found.ttl = found.ttl.signum();
                    found.keys.sort();
                };
                let ask = LeaseTimeToLiveRequest { id, keys: true };
                both.call("Lease/LeaseTimeToLive", &ask, plain).await.ok().map(|done| done.header)
            }
            38 if numbers.once_in(2) => {
                let revision = now + 1 - numbers.below(20) as i64;
                let plain = |done: &mut CompactionResponse| plain_header(&mut done.header);
                let compact = CompactionRequest { revision, physical: true };
                let done = both.call("KV/Compact", &compact, plain).await.ok();
                compacted = if done.is_some() { revision } else { compacted };
                done.map(|done| done.header)
            }
            _ => {
                let last = PutRequest { key: "last".into(), ..PutRequest::default() };
                let plain = |done: &mut PutResponse| plain_header(&mut done.header);
                let done = both.call("KV/Put", &last, plain).await.unwrap();
                let start = (now - numbers.below(30) as i64).max(1);
                let create = WatchCreateRequest {
                    key: numbers.of(&KEYS[..3]),
                    range_end: Bytes::from_static(b"\0"),
                    // Of the very revision that was compacted etcd forgets deletions.
                    start_revision: start + i64::from(start == compacted),
                    filters: if numbers.once_in(4) {
                        vec![numbers.below(2) as i32]
                    } else {
                        vec![]
                    },
                    prev_kv: false,
                    ..WatchCreateRequest::default()
                };
                if create.filters != [0] {
                    let told = both.watch(&create).await;
                    let short = |event: &Event| format!("{:?}", event.kv.as_ref().unwrap());
                    let [theirs, ours] = [0, 1].map(|of| told[of].iter().map(short));
                    let (theirs, ours): (Vec<_>, Vec<_>) = (theirs.collect(), ours.collect());
                    assert_eq!(ours, theirs, "ours and theirs of {create:?}");
                }
                Some(done.header)
            }
        };
        now = header.flatten().map_or(now, |header| header.revision.max(now));
    }
    assert!(now > 100, "hardly anything was done");
}
