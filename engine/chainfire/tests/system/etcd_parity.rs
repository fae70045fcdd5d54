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
use chainfire::api::*;
use prost::Message;
use test_support::http;
use test_support::settings::{scaled, seed};

use crate::support::client::Client;
use crate::support::cluster::{Cluster, Kind};

const KEYS: [&str; 7] = ["a", "aa", "ab", "b", "c", "d", ""];
const ENDS: [&str; 6] = ["", "\0", "ab", "b", "c", "z"];
/// The maximum nesting depth of transactions.
const DEPTH: u32 = 2;
const VALUES: [&str; 4] = ["", "1", "2", "x"];

/// Generates random requests. `now` is always the store's current revision.
struct Generator(u64);

impl Generator {
    /// xorshift64 (Marsaglia).
    fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % end
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    fn pick(&mut self, all: &[&'static str]) -> Bytes {
        Bytes::from_static(all[self.below(all.len() as u64) as usize].as_bytes())
    }

    fn lease(&mut self) -> i64 {
        if self.one_in(3) { 7 + self.below(3) as i64 } else { 0 }
    }

    /// Returns 0 for the latest revision, a recent revision, or rarely a future one.
    fn revision(&mut self, now: i64) -> i64 {
        if self.one_in(2) { 0 } else { now + 2 - self.below(30.min(now as u64 + 2)) as i64 }
    }

    fn put(&mut self) -> PutRequest {
        let ignore_value = self.one_in(8);
        PutRequest {
            key: self.pick(&KEYS),
            value: if ignore_value && !self.one_in(9) { Bytes::new() } else { self.pick(&VALUES) },
            lease: self.lease(),
            prev_kv: self.one_in(2),
            ignore_value,
            ignore_lease: self.one_in(8),
        }
    }

    fn range(&mut self, now: i64) -> RangeRequest {
        let sort_order = self.below(3) as i32;
        RangeRequest {
            key: self.pick(&KEYS),
            range_end: self.pick(&ENDS),
            limit: self.below(4) as i64,
            revision: self.revision(now),
            sort_order,
            // Without an order etcd applies the limit before it sorts.
            sort_target: if sort_order == 0 { 0 } else { self.below(5) as i32 },
            serializable: self.one_in(2),
            keys_only: self.one_in(5),
            count_only: self.one_in(5),
            min_mod_revision: if self.one_in(6) { now - 5 } else { 0 },
            max_mod_revision: if self.one_in(6) { now - 3 } else { 0 },
            min_create_revision: if self.one_in(6) { now - 9 } else { 0 },
            max_create_revision: if self.one_in(6) { now - 3 } else { 0 },
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = (self.pick(&KEYS), self.pick(&ENDS));
        DeleteRangeRequest { key, range_end, prev_kv: self.one_in(2) }
    }

    fn compare(&mut self, now: i64) -> Compare {
        let number = now - self.below(6) as i64;
        let small = self.below(3) as i64;
        let (target, with) = match self.below(5) {
            0 => (CompareTarget::Version, TargetUnion::Version(small)),
            1 => (CompareTarget::Create, TargetUnion::CreateRevision(number)),
            2 => (CompareTarget::Mod, TargetUnion::ModRevision(number)),
            3 => (CompareTarget::Value, TargetUnion::Value(self.pick(&VALUES))),
            _ => (CompareTarget::Lease, TargetUnion::Lease(self.lease())),
        };
        Compare {
            result: self.below(4) as i32,
            target: target as i32,
            key: self.pick(&KEYS),
            target_union: (!self.one_in(9)).then_some(with),
            range_end: if self.one_in(3) { self.pick(&ENDS) } else { Bytes::new() },
        }
    }

    fn txn(&mut self, now: i64, depth: u32) -> TxnRequest {
        let compare = (0..self.below(3)).map(|_| self.compare(now)).collect();
        let [success, failure] = [0, 1].map(|_| {
            let op = |random: &mut Self| match random.below(7) {
                0..3 => Request::Put(random.put()),
                // etcd misses some overlaps of a put and a delete: between sibling transactions,
                // and with a range that has no end.
                3 if depth == DEPTH => {
                    let (key, range_end) = (random.pick(&KEYS), random.pick(&["", "ab", "c", "z"]));
                    Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: true })
                }
                4 if depth > 0 => Request::Txn(random.txn(now, depth - 1)),
                _ => Request::Range(random.range(now)),
            };
            (0..self.below(4)).map(|_| RequestOp { request: Some(op(self)) }).collect()
        });
        TxnRequest { compare, success, failure }
    }
}

/// Clients of etcd and of ChainFire, in this order.
struct Both([Client; 2]);

impl Both {
    /// Asserts that both servers reply alike. `normalize` removes the fields that may differ and
    /// returns the revision, which is also the result unless the call fails.
    async fn call<R: Message + Default + PartialEq + Debug>(
        &self,
        path: &str,
        request: &(impl Message + Debug),
        normalize: impl Fn(&mut R) -> i64,
    ) -> Option<i64> {
        let call = async |client: &Client| {
            client.call(path, request).await.map(|mut reply| (normalize(&mut reply), reply))
        };
        let (theirs, ours) = tokio::join!(call(&self.0[0]), call(&self.0[1]));
        // If a request has several errors, each server may report a different one.
        let puts = ["KV/Put", "KV/Txn"].contains(&path);
        let same = ours == theirs || puts && ours.is_err() && theirs.is_err();
        assert!(same, "{path} {request:?}\nours   {ours:?}\ntheirs {theirs:?}");
        ours.ok().map(|(revision, _)| revision)
    }
}

/// Keeps only the revision, and returns it.
fn normalize_header(header: &mut Option<ResponseHeader>) -> i64 {
    let revision = header.take().map_or(0, |header| header.revision);
    *header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
    revision
}

fn normalize_txn(txn: &mut TxnResponse) -> i64 {
    use response_op::Response;
    for response in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
        match response {
            Response::Range(found) => normalize_header(&mut found.header),
            Response::Put(done) => normalize_header(&mut done.header),
            Response::DeleteRange(done) => normalize_header(&mut done.header),
            Response::Txn(txn) => {
                // etcd leaves the header of a nested transaction empty.
                txn.header = None;
                normalize_txn(txn)
            }
        };
    }
    normalize_header(&mut txn.header)
}

/// Returns the events up to the key `last`, sorted by revision and key. Returns none if the start
/// revision was compacted.
async fn events(client: &Client, create: &WatchCreateRequest) -> Vec<Option<KeyValue>> {
    let mut stream = client.watch(create.clone()).await.unwrap();
    let mut all: Vec<Event> = Vec::new();
    loop {
        let response = stream.next::<WatchResponse>().await.unwrap().unwrap();
        if response.compact_revision > 0 {
            return Vec::new();
        }
        all.extend(response.events);
        if all.last().is_some_and(|event| event.kv.as_ref().unwrap().key == "last") {
            let order =
                |event: &Event| event.kv.as_ref().map(|kv| (kv.mod_revision, kv.key.clone()));
            all.sort_by_key(order);
            return all.into_iter().map(|event| event.kv).collect();
        }
    }
}

/// A single-node etcd and a single-node ChainFire, in this order.
struct Pair {
    _clusters: [Cluster; 2],
    addresses: [SocketAddr; 2],
    both: Both,
}

impl Pair {
    /// Returns whether the peer is etcd 3.4, which Debian packages, instead of 3.6.
    fn is_old(&self) -> bool {
        let (_, version) = http::get("/version").send(self.addresses[0]).unwrap();
        version.contains(r#""etcdserver":"3.4."#)
    }
}

/// Starts both servers, or skips the test if etcd is not installed.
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
    let (mut random, mut now) = (Generator(seed(0x9e37_79b9).max(1)), 1);
    let mut compacted = 0;
    for _ in 0..scaled(700_u32) {
        let revision = match random.below(40) {
            0..12 => {
                let normalize = |done: &mut PutResponse| normalize_header(&mut done.header);
                both.call("KV/Put", &random.put(), normalize).await
            }
            12..20 => {
                let normalize = |done: &mut RangeResponse| normalize_header(&mut done.header);
                both.call("KV/Range", &random.range(now), normalize).await
            }
            20..23 => {
                let normalize = |done: &mut DeleteRangeResponse| normalize_header(&mut done.header);
                both.call("KV/DeleteRange", &random.delete(), normalize).await
            }
            23..34 => both.call("KV/Txn", &random.txn(now, DEPTH), normalize_txn).await,
            34 => {
                let id = 7 + random.below(3) as i64;
                let normalize = |done: &mut LeaseGrantResponse| normalize_header(&mut done.header);
                let grant = LeaseGrantRequest { id, ttl: 5000 };
                both.call("Lease/LeaseGrant", &grant, normalize).await
            }
            35 => {
                let id = 7 + random.below(3) as i64;
                let normalize = |done: &mut LeaseRevokeResponse| normalize_header(&mut done.header);
                let revoke = LeaseRevokeRequest { id };
                both.call("Lease/LeaseRevoke", &revoke, normalize).await
            }
            36 | 37 => {
                let id = 7 + random.below(3) as i64;
                let normalize = |found: &mut LeaseTimeToLiveResponse| {
                    found.ttl = found.ttl.signum();
                    found.keys.sort();
                    normalize_header(&mut found.header)
                };
                let request = LeaseTimeToLiveRequest { id, keys: true };
                both.call("Lease/LeaseTimeToLive", &request, normalize).await
            }
            38 if random.one_in(2) => {
                let revision = now + 1 - random.below(20) as i64;
                let normalize = |done: &mut CompactionResponse| normalize_header(&mut done.header);
                let compact = CompactionRequest { revision, physical: true };
                let done = both.call("KV/Compact", &compact, normalize).await;
                compacted = if done.is_some() { revision } else { compacted };
                done
            }
            _ => {
                let last = PutRequest { key: "last".into(), ..PutRequest::default() };
                let normalize = |done: &mut PutResponse| normalize_header(&mut done.header);
                let done = both.call("KV/Put", &last, normalize).await.unwrap();
                let start = (now - random.below(30) as i64).max(1);
                let create = WatchCreateRequest {
                    key: random.pick(&KEYS[..3]),
                    range_end: Bytes::from_static(b"\0"),
                    // etcd drops the delete events of the compaction revision itself.
                    start_revision: start + i64::from(start == compacted),
                    filters: if random.one_in(4) { vec![random.below(2) as i32] } else { vec![] },
                    prev_kv: false,
                    ..WatchCreateRequest::default()
                };
                if create.filters != [0] {
                    let theirs = events(&both.0[0], &create).await;
                    assert_eq!(events(&both.0[1], &create).await, theirs, "{create:?}");
                }
                Some(done)
            }
        };
        now = now.max(revision.unwrap_or(0));
    }
    assert!(now > 100, "only {now} revisions were written");
}
