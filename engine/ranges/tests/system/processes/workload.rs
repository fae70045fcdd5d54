//! Clients that append to lists and read them, and the history of their requests.
//!
//! The lists are scattered over all ranges. Clients use a window of them that moves on, so that
//! lists stay short. Half of their choices fall on the first two lists of the window, and contend.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use linearizability::list_append::{History, Outcome, Summary, Transaction};
use test_support::settings::{Rng, scaled, seed};
use test_support::wait::wait_for;

use super::bulk;
use super::connection::{Connection, Pairs};

const CLIENTS_PER_NODE: usize = 2;
const WINDOW_LISTS: u64 = 32;
const CONTENDED_LISTS: u64 = 2;
/// The window moves by one list after this many requests.
const REQUESTS_PER_STEP: u64 = 100;

/// The elements of each list, by its number.
pub(super) type Lists = BTreeMap<u64, Vec<u64>>;

/// A finished request.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) node: SocketAddr,
    pub(super) time: Range<Instant>,
    pub(super) error: Option<String>,
}

struct Shared {
    epoch: Instant,
    /// The number of the next request, which is also the element that it appends.
    next_request: AtomicU64,
    is_stopped: AtomicBool,
    history: Mutex<History>,
    samples: Mutex<Vec<Sample>>,
}

pub(super) struct Workload {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
}

impl Workload {
    /// Begins a history on a cluster that holds `lists`.
    pub(super) fn new(lists: &Lists) -> Self {
        let mut initial = Transaction::new(0, Outcome::Ok { ended: 0 });
        for (&list, elements) in lists {
            initial = elements.iter().fold(initial, |it, &element| it.append(list, element));
        }
        let mut history = History::default();
        history.record(initial);
        let shared = Shared {
            epoch: Instant::now(),
            next_request: lists.values().flatten().max().map_or(0, |last| last + 1).into(),
            is_stopped: false.into(),
            history: history.into(),
            samples: Mutex::default(),
        };
        Self { shared: Arc::new(shared), clients: Vec::new() }
    }

    /// Starts clients that run until the workload stops or their node dies.
    pub(super) fn add_clients(&mut self, nodes: &[SocketAddr]) {
        for node in nodes.repeat(CLIENTS_PER_NODE) {
            let shared = Arc::clone(&self.shared);
            let rng = Rng::new(seed(0) << 8 | self.clients.len() as u64);
            self.clients.push(thread::spawn(move || shared.run_client(node, rng)));
        }
    }

    /// Waits until each of `nodes` has finished a request that started after this call.
    pub(super) fn wait_for_progress(&self, nodes: &[SocketAddr]) {
        let now = Instant::now();
        wait_for("all nodes serve requests", || {
            let samples = self.shared.samples.lock().unwrap();
            let is_served = |&node| samples.iter().any(|it| it.node == node && it.time.start > now);
            nodes.iter().all(is_served)
        });
    }

    /// Returns the requests that have finished since the last call.
    pub(super) fn take_samples(&self) -> Vec<Sample> {
        mem::take(&mut self.shared.samples.lock().unwrap())
    }

    /// Stops the clients, and ends the history with a read of all lists.
    pub(super) fn stop(&mut self, node: SocketAddr) {
        self.shared.is_stopped.store(true, Relaxed);
        self.clients.drain(..).for_each(|client| client.join().unwrap());
        let started = Instant::now();
        let lists = self.read_all(node);
        self.record_read("the final read", started..Instant::now(), &lists);
    }

    /// Reads every list that a client may have used, in one request.
    pub(super) fn read_all(&self, node: SocketAddr) -> Lists {
        let end = self.shared.next_request.load(Relaxed) / REQUESTS_PER_STEP + WINDOW_LISTS;
        let lists = BTreeSet::from_iter(0..end);
        parse(&lists, Connection::open(node).pairs(request(&lists, None)).unwrap())
    }

    /// Records that the lists had this content at one instant of `time`.
    pub(super) fn record_read(&self, label: &str, time: Range<Instant>, lists: &Lists) {
        let outcome = Outcome::Ok { ended: self.shared.nanos(time.end) };
        let transaction = Transaction::new(self.shared.nanos(time.start), outcome);
        self.shared.record(transaction.labelled(label), lists);
    }

    pub(super) fn assert_strictly_serializable(&self) -> Summary {
        self.shared.history.lock().unwrap().check().unwrap_or_else(|anomaly| panic!("{anomaly}"))
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Relaxed);
    }
}

impl Shared {
    fn nanos(&self, time: Instant) -> u64 {
        (time - self.epoch).as_nanos() as u64
    }

    fn record(&self, transaction: Transaction, reads: &Lists) {
        let transaction =
            reads.iter().fold(transaction, |it, (&list, seen)| it.read(list, &**seen));
        self.history.lock().unwrap().record(transaction);
    }

    fn run_client(&self, node: SocketAddr, mut rng: Rng) {
        let mut connection = Connection::open(node);
        let mut is_connected = true;
        while is_connected && !self.is_stopped.load(Relaxed) {
            let number = self.next_request.fetch_add(1, Relaxed);
            let lists = choose_lists(&mut rng, number / REQUESTS_PER_STEP);
            let element = rng.one_in(2).then_some(number);
            let started = Instant::now();
            let reply = connection.pairs(request(&lists, element));
            let ended = Instant::now();

            let outcome = match &reply {
                Ok(_) => Outcome::Ok { ended: self.nanos(ended) },
                Err(error) if error.starts_with("error") => Outcome::Failed,
                Err(_) => Outcome::Unknown,
            };
            let mut transaction = Transaction::new(self.nanos(started), outcome);
            if let Some(element) = element {
                transaction = lists.iter().fold(transaction, |it, &list| it.append(list, element));
            }
            let error = reply.as_ref().err().cloned();
            // An append replies with the new lists, so it is also a read.
            self.record(transaction, &reply.map(|pairs| parse(&lists, pairs)).unwrap_or_default());
            is_connected = !error.as_ref().is_some_and(|error| error.starts_with("disconnected"));
            self.samples.lock().unwrap().push(Sample { node, time: started..ended, error });
            thread::sleep(pause_after(ended - started));
        }
    }
}

/// Clients slow down with the cluster. On a machine with few CPUs, they would otherwise starve the
/// snapshots, which have a low priority.
fn pause_after(latency: Duration) -> Duration {
    let [min, max] = [100, scaled(400).min(2000)].map(Duration::from_millis);
    (10 * latency).clamp(min, max)
}

/// Chooses one list for half of the requests, and up to three for the others.
fn choose_lists(rng: &mut Rng, window_start: u64) -> BTreeSet<u64> {
    let count = if rng.one_in(2) { 1 } else { 3 };
    let choose = |_| {
        let choices = if rng.one_in(2) { CONTENDED_LISTS } else { WINDOW_LISTS };
        window_start + rng.below(choices)
    };
    (0..count).map(choose).collect()
}

fn key(list: u64) -> String {
    format!("{}/{list}", bulk::key(Rng::new(list).below(bulk::key_count())))
}

/// Returns the request that appends `element` to the lists, or reads them.
fn request(lists: &BTreeSet<u64>, element: Option<u64>) -> String {
    let keys = lists.iter().copied().map(key);
    match element {
        Some(element) => keys.fold("append".into(), |line, key| format!("{line} {key} {element},")),
        None => format!("get {}", Vec::from_iter(keys).join(" ")),
    }
}

fn parse(lists: &BTreeSet<u64>, reply: Pairs) -> Lists {
    let mut values = BTreeMap::from_iter(reply);
    let parse_list = |&list| {
        let text = String::from_utf8(values.remove(&key(list)).unwrap_or_default()).unwrap();
        (list, text.split_terminator(',').map(|element| element.parse().unwrap()).collect())
    };
    lists.iter().map(parse_list).collect()
}
