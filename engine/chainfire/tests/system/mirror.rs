//! Watch-based caches and lease holders, under member crashes, pauses and aggressive compaction.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use chainfire::api::request_op::Request;
use chainfire::api::watch_request::RequestUnion;
use chainfire::api::*;
use test_support::settings::scaled;
use test_support::wait::wait_for_async;
use tokio::time::{sleep, timeout};

use crate::support::client::{Client, Failure};
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, FREQUENT_SNAPSHOTS};

const TTL: i64 = 3;
/// How long an answer may take before another member is asked.
const WAIT: Duration = Duration::from_secs(2);

struct Run {
    nodes: Vec<SocketAddr>,
    over: AtomicBool,
    /// The newest revision that anybody was told.
    revision: AtomicI64,
    ended: AtomicI64,
    forgotten: AtomicI64,
}

impl Run {
    fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    async fn wait_for_revisions(&self, count: i64) {
        let revision = || self.revision.load(Ordering::Relaxed);
        let target = revision() + count;
        wait_for_async("writes are acknowledged", async || revision() >= target).await;
    }

    /// Waits until a restarted member has caught up.
    async fn wait_for_member(&self, place: usize) {
        let read = async || soon(self.connect(place).await.get("k/end")).await;
        wait_for_async("the member serves reads", read).await;
    }

    async fn connect(&self, place: usize) -> Client {
        loop {
            let address = self.nodes[place % self.nodes.len()];
            if let Ok(Ok(client)) = timeout(WAIT, Client::connect(address)).await {
                return client;
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// A call that does not wait for ever on a member that stands still.
async fn soon<R>(call: impl Future<Output = Result<R, Failure>>) -> Result<R, Failure> {
    timeout(WAIT, call).await.unwrap_or(Err(Failure::Broken))
}

/// Long enough for a snapshot now and then.
fn put(key: String, value: u64, lease: i64) -> PutRequest {
    let value = format!("{value:01000}").into();
    PutRequest { key: key.into(), value, lease, ..Default::default() }
}

/// Puts and deletes, alone and several at once.
async fn write(run: Arc<Run>, writer: usize) {
    let (mut place, mut number) = (writer, writer as u64);
    let mut client = run.connect(place).await;
    while !run.is_over() {
        number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let pick = number >> 33;
        let key = format!("k/{:02}", pick % 40);
        let delete = DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
        let done = match pick / 40 % 4 {
            0 => {
                soon(client.call::<DeleteRangeResponse>("KV/DeleteRange", &delete)).await.map(drop)
            }
            1 => {
                let other = put(format!("k/x{}", pick % 7), pick, 0);
                let ops = [Request::DeleteRange(delete), Request::Put(other)];
                let success = ops.map(|request| RequestOp { request: Some(request) }).into();
                let txn = TxnRequest { success, ..Default::default() };
                soon(client.call::<TxnResponse>("KV/Txn", &txn)).await.map(drop)
            }
            _ => {
                let done = soon(client.call::<PutResponse>("KV/Put", &put(key, pick, 0))).await;
                done.map(|done| {
                    run.revision.fetch_max(done.header.unwrap().revision, Ordering::Relaxed);
                })
            }
        };
        if done.is_err() {
            place += 1;
            client = run.connect(place).await;
        }
    }
}

/// Forgets nearly everything, again and again.
async fn compact(run: Arc<Run>) {
    let mut place = 0;
    while !run.is_over() {
        sleep(Duration::from_millis(150)).await;
        let revision = run.revision.load(Ordering::Relaxed) - 5;
        let client = run.connect(place).await;
        let compact = CompactionRequest { revision, physical: true };
        if soon(client.call::<CompactionResponse>("KV/Compact", &compact)).await.is_err() {
            place += 1;
        }
    }
}

/// Keeps a lease alive, with a key on it: it must not end while its holder is heard.
async fn hold(run: Arc<Run>, holder: usize) {
    let (mut place, mut round) = (holder, 0);
    let mut client = run.connect(place).await;
    while !run.is_over() {
        round += 1;
        let id = (holder * 1000 + round) as i64 + 1;
        let mut heard = Instant::now();
        let grant = LeaseGrantRequest { id, ttl: TTL };
        let key = format!("k/held/{holder}/{round}");
        let held = put(key.clone(), id as u64, id);
        if soon(client.call::<LeaseGrantResponse>("Lease/LeaseGrant", &grant)).await.is_err()
            || soon(client.call::<PutResponse>("KV/Put", &held)).await.is_err()
        {
            place += 1;
            client = run.connect(place).await;
            continue;
        }
        while !run.is_over() {
            sleep(Duration::from_millis(300)).await;
            let asked = Instant::now();
            let sign = LeaseKeepAliveRequest { id };
            let renewed = soon(async {
                let mut answers = client.stream("Lease/LeaseKeepAlive", &sign).await?;
                answers.next::<LeaseKeepAliveResponse>().await?.ok_or(Failure::Broken)
            });
            let left = match renewed.await {
                Ok(answer) => answer.ttl,
                Err(_) => {
                    place += 1;
                    client = run.connect(place).await;
                    continue;
                }
            };
            let silent = heard.elapsed();
            if left == 0 {
                assert!(silent.as_secs() as i64 >= TTL, "lease {id} ended after {silent:?}");
                run.ended.fetch_add(1, Ordering::Relaxed);
                break;
            }
            heard = asked;
            let found = soon(client.get(&key)).await;
            if found == Ok(None) && heard.elapsed().as_secs() < TTL as u64 {
                panic!("{key} has gone though its lease is alive");
            }
        }
    }
}

type Copy = BTreeMap<Vec<u8>, KeyValue>;

/// Follows what happens on one member, from a copy that is made anew when the past was forgotten.
async fn mirror(run: Arc<Run>, place: usize) -> Copy {
    let range = |key: &'static str, range_end: &'static str| RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..Default::default()
    };
    'list: loop {
        let client = run.connect(place).await;
        let all = soon(client.call::<RangeResponse>("KV/Range", &range("k/", "k0"))).await;
        let Ok(all) = all else { continue };
        let mut next = all.header.unwrap().revision + 1;
        let mut copy: Copy = all.kvs.into_iter().map(|kv| (kv.key.to_vec(), kv)).collect();
        loop {
            let client = run.connect(place).await;
            let create = WatchCreateRequest {
                key: "k/".into(),
                range_end: "k0".into(),
                start_revision: next,
                prev_kv: true,
                ..Default::default()
            };
            let create = WatchRequest { request_union: Some(RequestUnion::Create(create)) };
            let Ok(mut events) = soon(client.stream("Watch/Watch", &create)).await else {
                continue;
            };
            while let Ok(Ok(Some(answer))) = timeout(2 * WAIT, events.next::<WatchResponse>()).await
            {
                if answer.canceled {
                    assert!(answer.compact_revision >= next, "{next} {answer:?}");
                    run.forgotten.fetch_add(1, Ordering::Relaxed);
                    continue 'list;
                }
                let last = answer.events.last().map(|event| event.kv.as_ref().unwrap());
                let after = last.map_or(next, |kv| kv.mod_revision + 1);
                for event in answer.events {
                    let kv = event.kv.unwrap();
                    assert!(kv.mod_revision >= next, "{next} {kv:?}");
                    let before = if event.kind == EventKind::Put as i32 {
                        copy.insert(kv.key.to_vec(), kv.clone())
                    } else {
                        copy.remove(&kv.key[..])
                    };
                    assert_eq!(event.prev_kv, before, "before {kv:?}");
                    if kv.key == "k/end" {
                        return copy;
                    }
                }
                next = after;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_are_right_and_leases_last_whatever_becomes_of_members() {
    let mut nodes = Cluster::start(ChainFire, 3, FREQUENT_SNAPSHOTS);
    let run = Arc::new(Run {
        nodes: nodes.clients.clone(),
        over: AtomicBool::new(false),
        revision: AtomicI64::new(0),
        ended: AtomicI64::new(0),
        forgotten: AtomicI64::new(0),
    });
    let mirrors: Vec<_> = (0..3).map(|at| tokio::spawn(mirror(Arc::clone(&run), at))).collect();
    let writers = (0..4).map(|writer| tokio::spawn(write(Arc::clone(&run), writer)));
    let holders = (0..6).map(|holder| tokio::spawn(hold(Arc::clone(&run), holder)));
    let mut load: Vec<_> = writers.chain(holders).collect();
    load.push(tokio::spawn(compact(Arc::clone(&run))));
    for _ in 0..scaled(1_u32) {
        // One that is away for so long that only a snapshot helps.
        let [_, follower, _] = nodes.roles();
        nodes.kill(follower);
        // The leader also needs time to make its snapshots durable.
        tokio::join!(run.wait_for_revisions(600), sleep(Duration::from_secs(2)));
        nodes.boot(follower);
        run.wait_for_member(follower).await;
        run.wait_for_revisions(200).await;
        let [leader, ..] = nodes.roles();
        nodes.process(leader).pause();
        // The pause must outlast the leases.
        sleep(Duration::from_secs(TTL as u64 + 1)).await;
        nodes.process(leader).resume();
        run.wait_for_revisions(200).await;
        let [leader, ..] = nodes.roles();
        nodes.kill(leader);
        nodes.boot(leader);
        run.wait_for_member(leader).await;
        run.wait_for_revisions(200).await;
    }
    run.over.store(true, Ordering::Relaxed);
    for one in load {
        one.await.unwrap();
    }
    let client = run.connect(0).await;
    let all = RangeRequest { key: "k/".into(), range_end: "k0".into(), ..RangeRequest::default() };
    wait_for_async("leases that nobody holds end", async || {
        let found = client.call::<RangeResponse>("KV/Range", &all).await;
        found.is_ok_and(|found| found.kvs.iter().all(|kv| kv.lease == 0))
    })
    .await;
    let revision = client.put("k/end", "").await.unwrap();
    // A write that timed out may still be applied after the end.
    let all: RangeResponse =
        client.call("KV/Range", &RangeRequest { revision, ..all }).await.unwrap();
    let all: Copy = all.kvs.into_iter().map(|kv| (kv.key.to_vec(), kv)).collect();
    for mirror in mirrors {
        assert_eq!(mirror.await.unwrap(), all);
    }
    let mut hashes = Vec::new();
    for place in 0..3 {
        let client = run.connect(place).await;
        let ask = HashKvRequest { revision };
        let hashed: HashKvResponse = client.call("Maintenance/HashKV", &ask).await.unwrap();
        hashes.push((hashed.hash, hashed.hash_revision));
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    println!(
        "revision {:?}, {:?} leases ended, {:?} copies anew",
        run.revision, run.ended, run.forgotten
    );
}
