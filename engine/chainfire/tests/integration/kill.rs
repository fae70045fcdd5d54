//! Kills leader processes under load. No acknowledged write may be lost, the history must be
//! linearizable, and a watch must resume from its revision.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chainfire::api::compare::TargetUnion;
use chainfire::api::request_op::Request;
use chainfire::api::watch_request::RequestUnion;
use chainfire::api::{
    Compare, CompareTarget, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use linearizability::{Operation, Verdict, check};
use test_support::settings::scaled;
use test_support::wait::wait_for_async;

use crate::support::client::{Client, Failure};
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, FREQUENT_SNAPSHOTS};

const WRITERS: usize = 6;
const REGISTERS: usize = 3;
const KILLS: usize = 3;

/// An operation on a register, which begins with 0.
#[derive(Clone, Debug)]
struct Did {
    register: usize,
    started: u64,
    ended: Option<u64>,
    what: What,
}

#[derive(Clone, Debug, PartialEq)]
enum What {
    Put(u64),
    Get(u64),
    Swap { from: u64, to: u64, done: bool },
}

impl Operation for Did {
    type State = u64;

    fn started(&self) -> u64 {
        self.started
    }
    fn ended(&self) -> Option<u64> {
        self.ended
    }
    fn outcomes(&self, state: &u64, next: &mut Vec<u64>) {
        match self.what {
            What::Put(value) => next.push(value),
            What::Get(saw) if saw == *state => next.push(*state),
            What::Get(_) => {}
            What::Swap { from, to, done } => {
                let holds = from == *state;
                if self.ended.is_none() || done == holds {
                    next.push(if holds { to } else { *state });
                }
            }
        }
    }
    fn changes_nothing(&self) -> bool {
        matches!(self.what, What::Get(_) | What::Swap { done: false, .. }) && self.ended.is_some()
    }
    fn does_the_same(&self, other: &Self) -> bool {
        self.what == other.what
    }
}

/// What all clients share.
struct Run {
    nodes: Vec<SocketAddr>,
    over: AtomicBool,
    begun: Instant,
    values: AtomicU64,
    history: Mutex<Vec<Did>>,
    /// Keys and the revisions at which their puts were acknowledged.
    acknowledged: Mutex<BTreeMap<String, i64>>,
}

impl Run {
    fn now(&self) -> u64 {
        self.begun.elapsed().as_nanos() as u64
    }

    /// Returns the number of completed operations on a register.
    fn completed(&self, register: usize) -> usize {
        let history = self.history.lock().unwrap();
        history.iter().filter(|did| did.register == register && did.ended.is_some()).count()
    }

    /// Waits for 200 more acknowledged puts, and 30 more operations on each register.
    async fn wait_for_progress(&self) {
        let puts = || self.acknowledged.lock().unwrap().len();
        let target = puts() + 200;
        let targets = Vec::from_iter((0..REGISTERS).map(|register| self.completed(register) + 30));
        wait_for_async("puts are acknowledged", async || puts() >= target).await;
        for (register, target) in targets.into_iter().enumerate() {
            wait_for_async("operations complete", async || self.completed(register) >= target)
                .await;
        }
    }

    /// A connection to the next node that takes one.
    async fn connect(&self, place: &mut usize) -> Client {
        loop {
            *place += 1;
            if let Ok(client) = Client::connect(self.nodes[*place % self.nodes.len()]).await {
                return client;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Puts one new key after the other.
async fn write(run: Arc<Run>, writer: usize) {
    let mut place = writer;
    let mut client = run.connect(&mut place).await;
    // Long enough for the nodes to take snapshots.
    let value = "x".repeat(200);
    for number in 0.. {
        if run.over.load(Ordering::Relaxed) {
            return;
        }
        let key = format!("load/{writer}/{number:06}");
        match client.put(&key, &value).await {
            Ok(revision) => drop(run.acknowledged.lock().unwrap().insert(key, revision)),
            Err(_) => client = run.connect(&mut place).await,
        }
    }
}

async fn swap(client: &Client, key: &str, from: u64, to: u64) -> Result<bool, Failure> {
    let compare = Compare {
        key: key.to_owned().into(),
        target: CompareTarget::Value as i32,
        target_union: Some(TargetUnion::Value(from.to_string().into())),
        ..Compare::default()
    };
    let (key, value) = (key.to_owned().into(), to.to_string().into());
    let put = PutRequest { key, value, ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(Request::Put(put)) }];
    let txn = TxnRequest { compare: vec![compare], success, failure: Vec::new() };
    client.call::<TxnResponse>("KV/Txn", &txn).await.map(|done| done.succeeded)
}

/// Reads, writes and swaps registers, and notes what came of it.
async fn use_registers(run: Arc<Run>, user: usize) {
    let (mut place, mut last) = (user, 0);
    let mut client = run.connect(&mut place).await;
    for round in user.. {
        if run.over.load(Ordering::Relaxed) {
            return;
        }
        let register = round % REGISTERS;
        let (key, started) = (format!("register/{register}"), run.now());
        let value = run.values.fetch_add(1, Ordering::Relaxed) + 1;
        let (what, failed) = match round / REGISTERS % 3 {
            0 => (What::Put(value), client.put(&key, &value.to_string()).await.err()),
            1 => match client.get(&key).await {
                Ok(found) => {
                    let text = found.map_or("0".into(), |kv| kv.value);
                    last = std::str::from_utf8(&text).unwrap().parse().unwrap();
                    (What::Get(last), None)
                }
                Err(failure) => (What::Get(0), Some(failure)),
            },
            _ => match swap(&client, &key, last, value).await {
                Ok(done) => (What::Swap { from: last, to: value, done }, None),
                Err(failure) => (What::Swap { from: last, to: value, done: true }, Some(failure)),
            },
        };
        let ended = failed.is_none().then(|| run.now());
        let open = failed.as_ref().is_some_and(Failure::is_open) && !matches!(what, What::Get(_));
        if failed.is_none() || open {
            run.history.lock().unwrap().push(Did { register, started, ended, what });
        }
        if failed.is_some() {
            client = run.connect(&mut place).await;
        }
    }
}

/// Watches everything under `load/`, on one node after the other.
async fn watch(run: Arc<Run>) -> Vec<(i64, String)> {
    let (mut seen, mut next, mut place) = (Vec::new(), 1, 0);
    loop {
        let client = run.connect(&mut place).await;
        let create = WatchCreateRequest {
            key: "load/".into(),
            range_end: "load0".into(),
            start_revision: next,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::Create(create)) };
        let Ok(mut events) = client.stream("Watch/Watch", &create).await else { continue };
        while let Ok(Some(answer)) = events.next::<WatchResponse>().await {
            assert!(!answer.canceled, "{answer:?}");
            for event in answer.events {
                let kv = event.kv.unwrap();
                let key = String::from_utf8(kv.key.to_vec()).unwrap();
                if key == "load/end" {
                    return seen;
                }
                next = kv.mod_revision + 1;
                seen.push((kv.mod_revision, key));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_are_killed_and_nothing_acknowledged_is_lost() {
    let mut nodes = Cluster::start(ChainFire, 3, FREQUENT_SNAPSHOTS);
    let run = Arc::new(Run {
        nodes: nodes.clients.clone(),
        over: AtomicBool::new(false),
        begun: Instant::now(),
        values: AtomicU64::new(0),
        history: Mutex::default(),
        acknowledged: Mutex::default(),
    });
    let first = run.connect(&mut 0).await;
    for register in 0..REGISTERS {
        // A key that is not there has no value, not even this one.
        first.put(&format!("register/{register}"), "0").await.unwrap();
    }
    let watching = tokio::spawn(watch(Arc::clone(&run)));
    let writers = (0..WRITERS).map(|writer| tokio::spawn(write(Arc::clone(&run), writer)));
    let users = (0..4).map(|user| tokio::spawn(use_registers(Arc::clone(&run), user)));
    let load: Vec<_> = writers.chain(users).collect();
    run.wait_for_progress().await;
    for _ in 0..scaled(KILLS) {
        let [leader, ..] = nodes.roles();
        nodes.kill(leader);
        nodes.boot(leader);
        run.wait_for_progress().await;
    }
    run.over.store(true, Ordering::Relaxed);
    for one in load {
        one.await.unwrap();
    }
    nodes.wait_settled();
    let client = run.connect(&mut 0).await;
    client.put("load/end", "").await.unwrap();

    let acknowledged = run.acknowledged.lock().unwrap().clone();
    let all = RangeRequest {
        key: "load/".into(),
        range_end: "load0".into(),
        keys_only: true,
        ..RangeRequest::default()
    };
    for address in &run.nodes {
        let client = Client::connect(*address).await.unwrap();
        let found: RangeResponse = client.call("KV/Range", &all).await.unwrap();
        let found: BTreeMap<_, _> =
            found.kvs.into_iter().map(|kv| (kv.key, kv.mod_revision)).collect();
        for (key, revision) in &acknowledged {
            assert_eq!(found.get(key.as_bytes()), Some(revision), "{key}");
        }
    }
    let seen = watching.await.unwrap();
    assert!(seen.windows(2).all(|pair| pair[0].0 < pair[1].0), "each once, in order");
    let seen: BTreeMap<_, _> = seen.into_iter().map(|(revision, key)| (key, revision)).collect();
    assert!(acknowledged.iter().all(|(key, revision)| seen.get(key) == Some(revision)));

    let history = run.history.lock().unwrap().clone();
    for register in 0..REGISTERS {
        let of: Vec<_> = history.iter().filter(|did| did.register == register).cloned().collect();
        let known = run.completed(register);
        assert!(known > 50, "{known} operations are no history");
        assert_eq!(check(&of, 0, 5_000_000), Verdict::Linearizable, "register {register}");
    }
    println!("{} puts, {} operations on registers", acknowledged.len(), history.len());
}
