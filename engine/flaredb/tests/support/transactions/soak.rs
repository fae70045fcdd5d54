//! Runs list-append, bank and atomicity clients under kills, pauses, partitions, splits and merges,
//! and takes backups meanwhile. `TEST_SCALE` multiplies the faults and the backups.
//!
//! Partitions need root and nftables. Without them, nodes are only killed and paused.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use test_support::hosts::Hosts;
use test_support::settings::{scaled, seed};
use test_support::wait::wait_for;

use super::backups::{Backups, read_all};
use super::client::{Client, Counts, Request, ok};
use super::lists::{Lists, Session};
use super::{Snapshot, assert_no_locks, atomicity, bank};
use crate::support::background::StopOnDrop;
use crate::support::chaos::Rng;
use crate::support::chaos::nemesis::{Fault, Nemesis};
use crate::support::chaos::operator::{Operator, Progress};
use crate::support::cluster::Cluster;

/// The number of groups after each split or merge. The cycle starts from its last value.
const GROUP_COUNTS: [usize; 6] = [5, 4, 5, 6, 5, 4];
/// One kill, one pause and one partition.
const FAULTS_MIN: u64 = 3;

#[derive(Clone, Copy)]
enum Workload {
    Lists,
    ListsOnce,
    Bank,
    Atomicity,
}

/// Each workload with its number of clients on standalone ports and on cluster ports.
const CLIENTS: [(Workload, u64, u64); 4] = [
    (Workload::Lists, 3, 1),
    (Workload::ListsOnce, 2, 1),
    (Workload::Bank, 3, 1),
    (Workload::Atomicity, 2, 1),
];

const BACKUPS: &str = "backups checked and restored";

/// Events that must occur before a run ends.
const REQUIRED: [&str; 11] = [
    BACKUPS,
    "lists: EXEC on a standalone port",
    "lists: MGET on a cluster port",
    "lists: FLARE.ONCE",
    "bank: audits",
    "bank: transfers",
    "bank: transfers with WATCH",
    "atomicity: MSET",
    "atomicity: RENAME",
    "splits",
    "merges",
];

/// Runs all workloads under the faults of `plan`, and checks their histories.
pub(crate) fn soak(read_leases: bool, plan: &'static [Fault]) {
    if let Some(status) = Hosts::rerun() {
        assert!(status.success(), "in network namespaces: {status}");
        return;
    }
    let seed = seed(1);
    let mut cluster = Cluster::prepare_small("transactions").with_hosts();
    cluster.layout.groups = GROUP_COUNTS[GROUP_COUNTS.len() - 1];
    cluster.layout.read_leases = read_leases;
    let mut cluster = cluster.with_standalone().started();
    let mut client = Client::standalone(&cluster.layout.standalone, seed);
    bank::set_up(&mut client);
    atomicity::set_up(&mut client);

    let run = Run::new(&cluster, seed);
    run.load(&mut cluster, plan);
    // Checked early too, because an anomaly explains more than a failure to recover.
    run.lists.check();

    cluster.wait_until_ready();
    assert_no_locks(&cluster);
    let keys = [run.lists.keys(), bank::keys(), atomicity::keys()].concat();
    let started = run.lists.now();
    run.check_snapshot("the final read", started, &read_all(&mut client, &keys));
    println!("list-append history: {:?}", run.lists.check());
    for keys in keys.chunks(1000) {
        assert_eq!(client.retry(&Request::set_all("MSET", keys, "writable")), ok());
    }
    assert_no_locks(&cluster);
    println!("no lock remains, and all {} keys are writable", keys.len());
}

/// The state that the threads of a run share.
struct Run {
    seed: u64,
    began: Instant,
    cluster_ports: Vec<SocketAddr>,
    standalone_ports: Vec<SocketAddr>,
    lists: Lists,
    counts: Mutex<Counts>,
    /// Set at the end, or as soon as a thread panics.
    stop: AtomicBool,
}

impl Run {
    fn new(cluster: &Cluster, seed: u64) -> Self {
        let began = Instant::now();
        Self {
            seed,
            began,
            cluster_ports: cluster.layout.clients.clone(),
            standalone_ports: cluster.layout.standalone.clone(),
            lists: Lists::new(began),
            counts: Mutex::default(),
            stop: AtomicBool::new(false),
        }
    }

    /// Runs clients, backups, resharding and faults, and prints their counts.
    fn load(&self, cluster: &mut Cluster, plan: &'static [Fault]) {
        let mut nemesis = Nemesis::new(self.seed, self.began, plan);
        thread::scope(|scope| {
            let _stop = StopOnDrop(&self.stop);
            let mut seed = self.seed << 8;
            for (workload, standalone, cluster) in CLIENTS {
                for n in 0..standalone + cluster {
                    seed += 1;
                    let client = match n < standalone {
                        true => Client::standalone(&self.standalone_ports, seed),
                        false => Client::cluster(&self.cluster_ports, seed),
                    };
                    scope.spawn(move || self.work(workload, client));
                }
            }
            scope.spawn(|| self.back_up());
            scope.spawn(|| self.reshard());
            // Faults are injected here, because a node dies with the thread that started it.
            self.inject_faults(cluster, &mut nemesis);
        });
        println!("after {:.0?}:\n{}", self.began.elapsed(), self.counts.lock().unwrap());
        println!("faults: {}", nemesis.summary());
    }

    /// Returns when every minimum count is reached.
    fn inject_faults(&self, cluster: &mut Cluster, nemesis: &mut Nemesis) {
        let (mut rng, mut faults) = (Rng::new(self.seed, 2000), 0);
        let (faults_min, backups_min) = (scaled(FAULTS_MIN), scaled(1));
        while self.is_running() && (faults < faults_min || self.counted(BACKUPS) < backups_min) {
            assert!(faults < 20 * faults_min, "too few backups:\n{}", self.counts.lock().unwrap());
            // A long run spends about half of its time without a fault.
            self.sleep(300 + rng.below(scaled(800u64).min(5000)));
            nemesis.strike_in_rotation(cluster);
            cluster.wait_until_ready();
            faults += 1;
        }
        for name in REQUIRED {
            wait_for(&format!("`{name}` occurs"), || self.counted(name) > 0 || !self.is_running());
        }
    }

    fn counted(&self, name: &str) -> u64 {
        self.counts.lock().unwrap().get(name)
    }

    fn work(&self, workload: Workload, mut client: Client) {
        let _stop = StopOnDrop(&self.stop);
        let mut session = None;
        while self.is_running() {
            match workload {
                Workload::Lists => self.lists.step(&mut client),
                Workload::ListsOnce => {
                    let session = session.get_or_insert_with(|| Session::open(&mut client));
                    self.lists.step_once(&mut client, session, &self.stop);
                }
                Workload::Bank => bank::step(&mut client),
                Workload::Atomicity => atomicity::step(&mut client),
            }
            self.counts.lock().unwrap().merge(std::mem::take(&mut client.counts));
            // Otherwise all clients would gather on the node that was killed longest ago.
            if client.rng.below(50) == 0 {
                client.disconnect();
            }
            self.sleep(client.rng.below(20));
        }
    }

    fn back_up(&self) {
        let _stop = StopOnDrop(&self.stop);
        let (mut backups, mut rng) = (Backups::start(), Rng::new(self.seed, 2001));
        while self.is_running() {
            let started = self.lists.now();
            match backups.take(*rng.pick(&self.cluster_ports)) {
                Ok(contents) => {
                    self.check_snapshot(&format!("the backup at {started}"), started, &contents);
                    backups.assert_restores(&contents);
                    self.count(BACKUPS);
                }
                Err(output) => {
                    assert!(!output.contains("panicked"), "{output}");
                    println!("backup failed: {}", output.lines().last().unwrap_or_default());
                    self.count("backups failed");
                }
            }
            self.sleep(rng.below(1000));
        }
    }

    fn reshard(&self) {
        let _stop = StopOnDrop(&self.stop);
        let (progress, mut rng) = (Progress::default(), Rng::new(self.seed, 2002));
        let mut operator = Operator::new(&self.cluster_ports, &progress, self.seed, true);
        let mut groups = GROUP_COUNTS[GROUP_COUNTS.len() - 1];
        for target in GROUP_COUNTS.into_iter().cycle().take_while(|_| self.is_running()) {
            operator.reshard(target);
            self.count(if target > groups { "splits" } else { "merges" });
            groups = target;
            self.sleep(rng.below(2000));
        }
    }

    /// Checks a read of all keys that began at `started` and has just ended.
    fn check_snapshot(&self, source: &str, started: u64, snapshot: &Snapshot) {
        self.lists.record_snapshot(source, started, snapshot);
        bank::check(source, snapshot);
        atomicity::check(source, snapshot);
    }

    fn count(&self, name: &str) {
        self.counts.lock().unwrap().add(name);
    }

    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    /// Sleeps, but not past the end of the run.
    fn sleep(&self, millis: u64) {
        let until = Instant::now() + Duration::from_millis(millis);
        while self.is_running() && Instant::now() < until {
            let left = until.saturating_duration_since(Instant::now());
            thread::sleep(left.min(Duration::from_millis(50)));
        }
    }
}
