//! Watch-based caches and lease holders, under member crashes, pauses and aggressive compaction.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use chainfire::api::request_op::Request;
use chainfire::api::*;
use test_support::settings::{Rng, scaled};
use test_support::wait::wait_for_async;
use tokio::time::{sleep, timeout};

use crate::support::client::{Client, Failure, range_of, txn_of, watch_of};
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, FREQUENT_SNAPSHOTS};

const TTL: i64 = 3;
/// How long a client waits for a response before it tries another member.
const WAIT: Duration = Duration::from_secs(2);

struct Run {
    nodes: Vec<SocketAddr>,
    stop: AtomicBool,
    /// The highest acknowledged revision.
    revision: AtomicI64,
    expired: AtomicI64,
    relists: AtomicI64,
}

impl Run {
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    async fn wait_for_revisions(&self, count: i64) {
        let revision = || self.revision.load(Ordering::Relaxed);
        let target = revision() + count;
        wait_for_async("writes are acknowledged", async || revision() >= target).await;
    }

    /// Waits until a restarted member has caught up.
    async fn wait_for_member(&self, member: usize) {
        let read = async || timed(self.connect(member).await.get("k/end")).await;
        wait_for_async("the member serves reads", read).await;
    }

    async fn connect(&self, member: usize) -> Client {
        loop {
            let address = self.nodes[member % self.nodes.len()];
            if let Ok(Ok(client)) = timeout(WAIT, Client::connect(address)).await {
                return client;
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Fails a call after [`WAIT`], because its member may be paused.
async fn timed<R>(call: impl Future<Output = Result<R, Failure>>) -> Result<R, Failure> {
    timeout(WAIT, call).await.unwrap_or(Err(Failure::Broken))
}

/// Pads the value, so that the members take snapshots.
fn put(key: String, value: u64, lease: i64) -> PutRequest {
    let value = format!("{value:01000}").into();
    PutRequest { key: key.into(), value, lease, ..Default::default() }
}

/// Puts and deletes, singly and in transactions.
async fn write(run: Arc<Run>, writer: usize) {
    let (mut member, mut rng) = (writer, Rng::new(writer as u64));
    let mut client = run.connect(member).await;
    while !run.is_stopped() {
        let pick = rng.next_u64();
        let key = format!("k/{:02}", pick % 40);
        let delete = DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
        let done = match pick / 40 % 4 {
            0 => timed(client.call("KV/DeleteRange", &delete)).await,
            1 => {
                let other = put(format!("k/x{}", pick % 7), pick, 0);
                let ops = [Request::DeleteRange(delete), Request::Put(other)];
                timed(client.txn(&txn_of(ops))).await.map(drop)
            }
            _ => {
                let done = timed(client.call::<PutResponse>("KV/Put", &put(key, pick, 0))).await;
                done.map(|done| {
                    run.revision.fetch_max(done.header.unwrap().revision, Ordering::Relaxed);
                })
            }
        };
        if done.is_err() {
            member += 1;
            client = run.connect(member).await;
        }
    }
}

/// Keeps compacting all but the last five revisions.
async fn compact(run: Arc<Run>) {
    let mut member = 0;
    while !run.is_stopped() {
        sleep(Duration::from_millis(150)).await;
        let revision = run.revision.load(Ordering::Relaxed) - 5;
        let client = run.connect(member).await;
        let compact = CompactionRequest { revision, physical: true };
        if timed(client.call::<CompactionResponse>("KV/Compact", &compact)).await.is_err() {
            member += 1;
        }
    }
}

/// Renews a lease that has a key. Neither may expire within a TTL of the last renewal.
async fn hold_lease(run: Arc<Run>, holder: usize) {
    let (mut member, mut round) = (holder, 0);
    let mut client = run.connect(member).await;
    while !run.is_stopped() {
        round += 1;
        let id = (holder * 1000 + round) as i64 + 1;
        let mut renewed_at = Instant::now();
        let grant = LeaseGrantRequest { id, ttl: TTL };
        let key = format!("k/held/{holder}/{round}");
        let held = put(key.clone(), id as u64, id);
        if timed(client.call::<LeaseGrantResponse>("Lease/LeaseGrant", &grant)).await.is_err()
            || timed(client.call::<PutResponse>("KV/Put", &held)).await.is_err()
        {
            member += 1;
            client = run.connect(member).await;
            continue;
        }
        while !run.is_stopped() {
            sleep(Duration::from_millis(300)).await;
            let sent_at = Instant::now();
            let renewal = LeaseKeepAliveRequest { id };
            let renewed = timed(async {
                let mut stream = client.stream("Lease/LeaseKeepAlive", &renewal).await?;
                stream.next::<LeaseKeepAliveResponse>().await?.ok_or(Failure::Broken)
            });
            let left = match renewed.await {
                Ok(reply) => reply.ttl,
                Err(_) => {
                    member += 1;
                    client = run.connect(member).await;
                    continue;
                }
            };
            let age = renewed_at.elapsed();
            if left == 0 {
                assert!(age.as_secs() as i64 >= TTL, "lease {id} expired after {age:?}");
                run.expired.fetch_add(1, Ordering::Relaxed);
                break;
            }
            renewed_at = sent_at;
            let found = timed(client.get(&key)).await;
            if found == Ok(None) && renewed_at.elapsed().as_secs() < TTL as u64 {
                panic!("{key} was deleted although its lease is alive");
            }
        }
    }
}

type Cache = BTreeMap<Vec<u8>, KeyValue>;

/// Keeps a cache by listing and then watching one member. Lists again if compaction cancels the
/// watch.
async fn mirror(run: Arc<Run>, member: usize) -> Cache {
    'list: loop {
        let client = run.connect(member).await;
        let all = timed(client.call::<RangeResponse>("KV/Range", &range_of("k/", "k0"))).await;
        let Ok(all) = all else { continue };
        let mut next = all.header.unwrap().revision + 1;
        let mut cache: Cache = all.kvs.into_iter().map(|kv| (kv.key.to_vec(), kv)).collect();
        loop {
            let client = run.connect(member).await;
            let create = WatchCreateRequest { prev_kv: true, ..watch_of("k/", "k0", next) };
            let Ok(mut events) = timed(client.watch(create)).await else { continue };
            while let Ok(Ok(Some(reply))) = timeout(2 * WAIT, events.next::<WatchResponse>()).await
            {
                if reply.canceled {
                    assert!(reply.compact_revision >= next, "{next} {reply:?}");
                    run.relists.fetch_add(1, Ordering::Relaxed);
                    continue 'list;
                }
                let last = reply.events.last().map(|event| event.kv.as_ref().unwrap());
                let after = last.map_or(next, |kv| kv.mod_revision + 1);
                for event in reply.events {
                    let kv = event.kv.unwrap();
                    assert!(kv.mod_revision >= next, "{next} {kv:?}");
                    let before = if event.kind == EventKind::Put as i32 {
                        cache.insert(kv.key.to_vec(), kv.clone())
                    } else {
                        cache.remove(&kv.key[..])
                    };
                    assert_eq!(event.prev_kv, before, "before {kv:?}");
                    if kv.key == "k/end" {
                        return cache;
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
        stop: AtomicBool::new(false),
        revision: AtomicI64::new(0),
        expired: AtomicI64::new(0),
        relists: AtomicI64::new(0),
    });
    let mirrors: Vec<_> = (0..3).map(|at| tokio::spawn(mirror(Arc::clone(&run), at))).collect();
    let writers = (0..4).map(|writer| tokio::spawn(write(Arc::clone(&run), writer)));
    let holders = (0..6).map(|holder| tokio::spawn(hold_lease(Arc::clone(&run), holder)));
    let mut load: Vec<_> = writers.chain(holders).collect();
    load.push(tokio::spawn(compact(Arc::clone(&run))));
    for _ in 0..scaled(1_u32) {
        // A follower stays down until it needs a snapshot.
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
    run.stop.store(true, Ordering::Relaxed);
    for task in load {
        task.await.unwrap();
    }
    let client = run.connect(0).await;
    let all = range_of("k/", "k0");
    wait_for_async("the abandoned leases expire", async || {
        let found = client.call::<RangeResponse>("KV/Range", &all).await;
        found.is_ok_and(|found| found.kvs.iter().all(|kv| kv.lease == 0))
    })
    .await;
    let revision = client.put("k/end", "").await.unwrap();
    // A write that timed out may still be applied after the end.
    let all: RangeResponse =
        client.call("KV/Range", &RangeRequest { revision, ..all }).await.unwrap();
    let all: Cache = all.kvs.into_iter().map(|kv| (kv.key.to_vec(), kv)).collect();
    for mirror in mirrors {
        assert_eq!(mirror.await.unwrap(), all);
    }
    let mut hashes = Vec::new();
    for member in 0..3 {
        let client = run.connect(member).await;
        let request = HashKvRequest { revision };
        let hashed: HashKvResponse = client.call("Maintenance/HashKV", &request).await.unwrap();
        hashes.push((hashed.hash, hashed.hash_revision));
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    println!(
        "revision {:?}, {:?} leases expired, {:?} relists",
        run.revision, run.expired, run.relists
    );
}
