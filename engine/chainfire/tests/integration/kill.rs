//! Kills leader processes under load. No acknowledged write may be lost, the history must be
//! linearizable, and a watch must resume from its revision.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chainfire::api::compare::TargetUnion;
use chainfire::api::request_op::Request;
use chainfire::api::{
    Compare, CompareTarget, PutRequest, RangeRequest, RangeResponse, TxnRequest, WatchResponse,
};
use linearizability::{Operation, Verdict, check};
use test_support::settings::scaled;
use test_support::wait::wait_for_async;

use crate::support::client::{Client, Failure, range_of, txn_of, watch_of};
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, FREQUENT_SNAPSHOTS};

const WRITERS: usize = 6;
const REGISTERS: usize = 3;
const KILLS: usize = 3;

/// An operation on a register, whose initial value is 0.
#[derive(Clone, Debug)]
struct Call {
    register: usize,
    started: u64,
    ended: Option<u64>,
    op: Op,
}

#[derive(Clone, Debug, PartialEq)]
enum Op {
    Put(u64),
    Get(u64),
    Swap { from: u64, to: u64, done: bool },
}

impl Operation for Call {
    type State = u64;

    fn started(&self) -> u64 {
        self.started
    }
    fn ended(&self) -> Option<u64> {
        self.ended
    }
    fn outcomes(&self, state: &u64, next: &mut Vec<u64>) {
        match self.op {
            Op::Put(value) => next.push(value),
            Op::Get(saw) if saw == *state => next.push(*state),
            Op::Get(_) => {}
            Op::Swap { from, to, done } => {
                let holds = from == *state;
                if self.ended.is_none() || done == holds {
                    next.push(if holds { to } else { *state });
                }
            }
        }
    }
    fn changes_nothing(&self) -> bool {
        matches!(self.op, Op::Get(_) | Op::Swap { done: false, .. }) && self.ended.is_some()
    }
    fn does_the_same(&self, other: &Self) -> bool {
        self.op == other.op
    }
}

/// The state that all clients share.
struct Run {
    nodes: Vec<SocketAddr>,
    stop: AtomicBool,
    epoch: Instant,
    values: AtomicU64,
    history: Mutex<Vec<Call>>,
    /// Keys and the revisions at which their puts were acknowledged.
    acknowledged: Mutex<BTreeMap<String, i64>>,
}

impl Run {
    fn now(&self) -> u64 {
        self.epoch.elapsed().as_nanos() as u64
    }

    /// Returns the number of completed operations on a register.
    fn completed(&self, register: usize) -> usize {
        let history = self.history.lock().unwrap();
        history.iter().filter(|call| call.register == register && call.ended.is_some()).count()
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

    /// Connects to the next member that is up.
    async fn connect(&self, member: &mut usize) -> Client {
        loop {
            *member += 1;
            if let Ok(client) = Client::connect(self.nodes[*member % self.nodes.len()]).await {
                return client;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Puts new keys, one at a time.
async fn write(run: Arc<Run>, writer: usize) {
    let mut member = writer;
    let mut client = run.connect(&mut member).await;
    // Long enough for the nodes to take snapshots.
    let value = "x".repeat(200);
    for number in 0.. {
        if run.stop.load(Ordering::Relaxed) {
            return;
        }
        let key = format!("load/{writer}/{number:06}");
        match client.put(&key, &value).await {
            Ok(revision) => drop(run.acknowledged.lock().unwrap().insert(key, revision)),
            Err(_) => client = run.connect(&mut member).await,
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
    let txn = TxnRequest { compare: vec![compare], ..txn_of([Request::Put(put)]) };
    client.txn(&txn).await.map(|done| done.succeeded)
}

/// Reads, writes and swaps registers, and records the history.
async fn use_registers(run: Arc<Run>, user: usize) {
    let (mut member, mut last) = (user, 0);
    let mut client = run.connect(&mut member).await;
    for round in user.. {
        if run.stop.load(Ordering::Relaxed) {
            return;
        }
        let register = round % REGISTERS;
        let (key, started) = (format!("register/{register}"), run.now());
        let value = run.values.fetch_add(1, Ordering::Relaxed) + 1;
        let (op, failed) = match round / REGISTERS % 3 {
            0 => (Op::Put(value), client.put(&key, &value.to_string()).await.err()),
            1 => match client.get(&key).await {
                Ok(found) => {
                    let text = found.map_or("0".into(), |kv| kv.value);
                    last = std::str::from_utf8(&text).unwrap().parse().unwrap();
                    (Op::Get(last), None)
                }
                Err(failure) => (Op::Get(0), Some(failure)),
            },
            _ => match swap(&client, &key, last, value).await {
                Ok(done) => (Op::Swap { from: last, to: value, done }, None),
                Err(failure) => (Op::Swap { from: last, to: value, done: true }, Some(failure)),
            },
        };
        let ended = failed.is_none().then(|| run.now());
        let is_uncertain =
            failed.as_ref().is_some_and(Failure::is_uncertain) && !matches!(op, Op::Get(_));
        if failed.is_none() || is_uncertain {
            run.history.lock().unwrap().push(Call { register, started, ended, op });
        }
        if failed.is_some() {
            client = run.connect(&mut member).await;
        }
    }
}

/// Watches everything under `load/`, and resumes on the next member after a failure.
async fn watch(run: Arc<Run>) -> Vec<(i64, String)> {
    let (mut seen, mut next, mut member) = (Vec::new(), 1, 0);
    loop {
        let client = run.connect(&mut member).await;
        let Ok(mut events) = client.watch(watch_of("load/", "load0", next)).await else { continue };
        while let Ok(Some(response)) = events.next::<WatchResponse>().await {
            assert!(!response.canceled, "{response:?}");
            for event in response.events {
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
        stop: AtomicBool::new(false),
        epoch: Instant::now(),
        values: AtomicU64::new(0),
        history: Mutex::default(),
        acknowledged: Mutex::default(),
    });
    let first = run.connect(&mut 0).await;
    for register in 0..REGISTERS {
        // A comparison with the value of a missing key always fails.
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
    run.stop.store(true, Ordering::Relaxed);
    for task in load {
        task.await.unwrap();
    }
    nodes.wait_settled();
    let client = run.connect(&mut 0).await;
    client.put("load/end", "").await.unwrap();

    let acknowledged = run.acknowledged.lock().unwrap().clone();
    let all = RangeRequest { keys_only: true, ..range_of("load/", "load0") };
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
    assert!(seen.windows(2).all(|pair| pair[0].0 < pair[1].0), "repeated or reordered events");
    let seen: BTreeMap<_, _> = seen.into_iter().map(|(revision, key)| (key, revision)).collect();
    assert!(acknowledged.iter().all(|(key, revision)| seen.get(key) == Some(revision)));

    let history = run.history.lock().unwrap().clone();
    for register in 0..REGISTERS {
        let calls: Vec<_> =
            history.iter().filter(|call| call.register == register).cloned().collect();
        let known = run.completed(register);
        assert!(known > 50, "only {known} operations completed");
        assert_eq!(check(&calls, 0, 5_000_000), Verdict::Linearizable, "register {register}");
    }
    println!("{} puts, {} operations on registers", acknowledged.len(), history.len());
}
