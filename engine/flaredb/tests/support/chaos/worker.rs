//! Clients that run random commands on a changing set of keys, and record their history.
//!
//! Most wait for each reply. Others pipeline, so that commands queue up at a paused node: a deposed
//! leader that resumes must not serve them from its stale state.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use test_support::resp::{Connection, command};
use test_support::wait::wait_for;

use super::Rng;
use super::explain::assert_linearizable;
use super::history::{Action, Completion, Condition, Operation};
use crate::support::client::{ClusterClient, Outcome};
use crate::support::cluster::Cluster;

/// The numbers of short-lived and long-lived keys in use at any time.
const BRIEF: u64 = 6;
const LONG: u64 = 24;
/// Every third client pipelines.
const PIPELINING_EVERY: usize = 3;
const PIPELINE_TIMEOUT: Duration = Duration::from_secs(10);

/// All operations on each key.
pub(crate) type Histories = BTreeMap<String, Vec<Operation>>;

/// The state that all clients of a run share.
pub(crate) struct Shared {
    pub(crate) seed: u64,
    pub(crate) began: Instant,
    pub(crate) end: AtomicBool,
    pub(crate) nodes: Vec<SocketAddr>,
    /// The time of each client's last successful command.
    served_at: Vec<AtomicU64>,
}

impl Shared {
    /// Nanoseconds since the run began.
    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap()
    }
}

/// A client's history, and the counts of its outcomes.
#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(crate) histories: Histories,
    pub(crate) known: u64,
    pub(crate) unknown: u64,
    /// Counted by error code.
    pub(crate) refused: BTreeMap<String, u64>,
}

impl Log {
    /// Records an attempt. The history omits refused commands, and reads without a reply.
    pub(crate) fn record(&mut self, key: &str, attempt: Operation, outcome: Outcome, ended: u64) {
        let completion = match outcome {
            Outcome::Known(reply) => {
                self.known += 1;
                Completion::Known { ended, reply }
            }
            Outcome::Unknown(why) => {
                self.unknown += 1;
                if attempt.action == Action::Get {
                    return;
                }
                Completion::Unknown(why)
            }
            Outcome::Refused(why) => {
                let word = why.split([' ', ':']).next().unwrap_or_default();
                *self.refused.entry(word.to_owned()).or_default() += 1;
                return;
            }
        };
        let operation = Operation { completion, ..attempt };
        self.histories.entry(key.to_owned()).or_default().push(operation);
    }

    /// Adds another client's log.
    pub(crate) fn merge(&mut self, other: Self) {
        for (key, operations) in other.histories {
            self.histories.entry(key).or_default().extend(operations);
        }
        self.known += other.known;
        self.unknown += other.unknown;
        for (word, times) in other.refused {
            *self.refused.entry(word).or_default() += times;
        }
    }
}

/// Picks a current key and returns its kind too. Half of the commands go to a few short-lived keys,
/// and half to many keys that outlive a long fault.
pub(crate) fn key(rng: &mut Rng, now: u64) -> (u64, String) {
    let (place, life) = if rng.below(2) == 0 {
        (rng.below(BRIEF), 400)
    } else {
        let place = BRIEF + rng.below(LONG);
        (place, 4000 + place * 250)
    };
    let generation = (now / 1_000_000 + place * 97) / life;
    (
        place % 3,
        format!("{}-{place}-{generation}", ["register", "counter", "list"][place as usize % 3]),
    )
}

/// Picks an action for a key of this kind. Each written value is unique.
pub(crate) fn action(rng: &mut Rng, kind: u64, unique: &str) -> Action {
    if rng.below(5) < 2 {
        return Action::Get;
    }
    match (kind, rng.below(20)) {
        (_, 0) => Action::Delete,
        (1, _) => Action::Increment,
        (2, _) => Action::Append(format!("{unique},")),
        (_, n) => {
            let when = [Condition::Always, Condition::Absent, Condition::Present];
            let value = unique.to_owned();
            Action::Set { value, when: when[n as usize % 3], get: n % 2 == 0 }
        }
    }
}

/// Sends one command at a time.
fn run_sequential(client: usize, shared: &Shared) -> Log {
    let mut rng = Rng::new(shared.seed, 1 + client as u64);
    let mut cluster = ClusterClient::new(&shared.nodes);
    let mut log = Log::default();
    for number in (0u64..).take_while(|_| !shared.end.load(Ordering::Relaxed)) {
        let (kind, key) = key(&mut rng, shared.now());
        let action = action(&mut rng, kind, &format!("{client}.{number}"));
        let any = *rng.pick(&shared.nodes);
        // Sometimes picks any node, which may wrongly believe that it leads.
        let node = if rng.below(24) == 0 { any } else { cluster.leader(&key).unwrap_or(any) };
        // Short timeouts let some clients move on while a node is paused.
        let timeout = if client.is_multiple_of(2) { 250 } else { *rng.pick(&[500, 1000, 5000]) };
        let timeout = Duration::from_millis(timeout);
        let words = action.words(&key);
        let started = shared.now();
        let outcome = cluster.attempt(node, &key, &words, timeout);
        let ended = shared.now();
        match outcome {
            Outcome::Known(_) => shared.served_at[client].store(ended, Ordering::Relaxed),
            Outcome::Refused(_) => thread::sleep(Duration::from_millis(2 + rng.below(10))),
            Outcome::Unknown(_) => {}
        }
        log.record(&key, Operation::new(client, started, action), outcome, ended);
        thread::sleep(Duration::from_micros(rng.below(2000)));
    }
    log
}

/// Sends a series of commands to one node, and only then reads their replies.
fn run_pipelined(client: usize, shared: &Shared) -> Log {
    let mut rng = Rng::new(shared.seed, 1 + client as u64);
    let mut log = Log::default();
    for number in (0u64..).take_while(|_| !shared.end.load(Ordering::Relaxed)) {
        let Ok(mut connection) = Connection::open(*rng.pick(&shared.nodes), PIPELINE_TIMEOUT)
        else {
            thread::sleep(Duration::from_millis(50));
            continue;
        };
        let mut sent = Vec::new();
        for place in 0..5 + rng.below(20) {
            let (kind, key) = key(&mut rng, shared.now());
            let action = action(&mut rng, kind, &format!("{client}.{number}.{place}"));
            let started = shared.now();
            let result = connection.send(&command(&action.words(&key)));
            sent.push((key, Operation::new(client, started, action)));
            if result.is_err() {
                break;
            }
            thread::sleep(Duration::from_millis(rng.below(40)));
        }
        let mut lost: Option<io::ErrorKind> = None;
        for (key, attempt) in sent {
            let reply = lost.map_or_else(|| connection.receive(), |kind| Err(kind.into()));
            let outcome = match reply {
                Ok(reply) => Outcome::of(reply, &attempt.action.words(&key)),
                Err(error) => Outcome::Unknown(lost.insert(error.kind()).to_string()),
            };
            let ended = shared.now();
            if matches!(outcome, Outcome::Known(_)) {
                shared.served_at[client].store(ended, Ordering::Relaxed);
            }
            log.record(&key, attempt, outcome, ended);
        }
    }
    log
}

/// Reads from one node. No write blocks it, so it keeps reading there while the node is cut off.
fn run_reader(client: usize, shared: &Shared) -> Log {
    let mut rng = Rng::new(shared.seed, 1 + client as u64);
    let node = shared.nodes[client % shared.nodes.len()];
    let (mut cluster, mut log) = (ClusterClient::new(&[node]), Log::default());
    while !shared.end.load(Ordering::Relaxed) {
        let (_, key) = key(&mut rng, shared.now());
        let read = Operation::new(client, shared.now(), Action::Get);
        let outcome = cluster.attempt(node, &key, &["GET", &key], Duration::from_millis(250));
        let ended = shared.now();
        if matches!(outcome, Outcome::Known(_)) {
            shared.served_at[client].store(ended, Ordering::Relaxed);
        }
        log.record(&key, read, outcome, ended);
        thread::sleep(Duration::from_micros(rng.below(4000)));
    }
    log
}

/// The running clients. They stop when this is dropped.
pub(crate) struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Log>>,
}

impl Load {
    pub(crate) fn start(cluster: &Cluster, seed: u64, clients: usize) -> Self {
        Self::resume(cluster, seed, clients, Instant::now())
    }

    /// Like [`Self::start`], for a history that started at `began`.
    pub(crate) fn resume(cluster: &Cluster, seed: u64, clients: usize, began: Instant) -> Self {
        Self::spawn(cluster.layout.clients.clone(), seed, clients, 0, began)
    }

    /// Like [`Self::start`], on the standalone ports, each of which also gets a read-only client.
    pub(crate) fn start_standalone(cluster: &Cluster, seed: u64, clients: usize) -> Self {
        let nodes = &cluster.layout.standalone;
        Self::spawn(nodes.clone(), seed, clients, nodes.len(), Instant::now())
    }

    fn spawn(
        nodes: Vec<SocketAddr>,
        seed: u64,
        writers: usize,
        readers: usize,
        began: Instant,
    ) -> Self {
        let (clients, end) = (writers + readers, AtomicBool::new(false));
        let served_at = (0..clients).map(|_| AtomicU64::new(0)).collect();
        let shared = Arc::new(Shared { seed, began, end, nodes, served_at });
        let spawn = |client: usize| {
            let shared = Arc::clone(&shared);
            let run: fn(usize, &Shared) -> Log = if client >= writers {
                run_reader
            } else if client.is_multiple_of(PIPELINING_EVERY) {
                run_pipelined
            } else {
                run_sequential
            };
            thread::spawn(move || run(client, &shared))
        };
        Self { clients: (0..clients).map(spawn).collect(), shared }
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) fn assert_running(&self) {
        assert!(!self.clients.iter().any(JoinHandle::is_finished), "a client panicked");
    }

    /// Waits until every client completes another command.
    pub(crate) fn wait_until_served(&self) {
        let now = self.shared.now();
        wait_for("every client is served again", || {
            self.assert_running();
            self.shared.served_at.iter().all(|at| at.load(Ordering::Relaxed) > now)
        });
    }

    /// Stops the clients, and returns their operations.
    pub(crate) fn stop(&mut self) -> Log {
        self.shared.end.store(true, Ordering::Relaxed);
        let mut log = Log::default();
        self.clients.drain(..).for_each(|client| log.merge(client.join().unwrap()));
        println!("{} known, {} unknown, refused {:?}", log.known, log.unknown, log.refused);
        log
    }

    /// Checks that every client is still served, stops them, and checks their history.
    pub(crate) fn verify(mut self) {
        self.wait_until_served();
        assert_linearizable(&self.stop().histories);
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.end.store(true, Ordering::Relaxed);
    }
}
