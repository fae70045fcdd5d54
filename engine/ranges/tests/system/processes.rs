//! The example `range_store` as real processes, through the life of a cluster.
//!
//! The cluster holds 16 MiB times `TEST_SCALE`, which is five times the cache of a node. Replicas
//! move at a low priority, so a large run needs a machine with idle CPU time.

mod bank;
mod bulk;
mod cluster;
mod connection;
mod damage;
mod protocol;
#[expect(dead_code, reason = "a node's process calls `run` instead of `main`")]
#[path = "../../examples/range_store/main.rs"]
mod range_store;
mod upgrade;
mod workload;

use std::net::SocketAddr;
use std::time::Instant;

use test_support::settings::scaled;

use self::bulk::Bulk;
use self::cluster::{Cluster, serve_if_node, take_turn};
use self::workload::{Lists, Workload};

/// The resident memory that a node may use beyond its cache, with up to four cores.
const ALLOWANCE_BYTES: u64 = 256 << 20;

fn data_bytes() -> u64 {
    bulk::key_count() * bulk::VALUE_BYTES
}

fn cache_bytes() -> u64 {
    data_bytes() / 5
}

fn split_bytes() -> u64 {
    (data_bytes() / 6).min(128 << 20)
}

/// The usual limit on locked memory leaves 12 shards for a test that runs beside another.
fn cores() -> u64 {
    scaled(2).min(4)
}

fn settings() -> String {
    format!(
        "cores = {}
        cache_bytes = {}
        [ranges.placement]
        split_bytes = {}
        merge_bytes = {}
        min_ranges = 2
        grace_ms = 3000
        cooldown_ms = 500",
        cores(),
        cache_bytes(),
        split_bytes(),
        split_bytes() / 4,
    )
}

/// A cluster with clients on all its nodes.
struct Run {
    workload: Workload,
    cluster: Cluster,
    /// The client address of the node that was killed.
    killed: Option<SocketAddr>,
    phase_started: Instant,
}

impl Run {
    fn new(cluster: Cluster, lists: &Lists, phase_started: Instant) -> Self {
        let mut workload = Workload::new(lists);
        workload.add_clients(&cluster.addresses());
        Self { workload, cluster, killed: None, phase_started }
    }

    fn load(&mut self, bulk: &Bulk) {
        bulk.load(&self.cluster.addresses());
        self.cluster.wait_until("the ranges are split", |status| {
            status.ranges.len() as u64 >= data_bytes() / split_bytes()
                && status.ranges.iter().all(|range| range.bytes <= split_bytes())
        });
        self.end_phase("load");
    }

    fn grow(&mut self) {
        self.workload.add_clients(&[4, 5].map(|id| self.cluster.add(id)));
        let even_share = 3 * data_bytes() / 5;
        self.cluster.wait_until("every node has two thirds of an even share", |status| {
            status.nodes.iter().filter(|node| node.bytes >= even_share * 2 / 3).count() == 5
        });
        self.end_phase("grow");
    }

    /// Kills the node that leads the most ranges.
    fn kill_and_repair(&mut self) {
        self.cluster.wait_until_healthy();
        let ranges = self.cluster.status().ranges;
        let led = |id: &u64| ranges.iter().filter(|range| range.leader == Some(*id)).count();
        let victim = (1..=5).max_by_key(led).unwrap();
        self.killed = Some(self.cluster.kill(victim as usize));
        self.cluster.wait_until("the dead node's replicas are replaced", |status| {
            status.ranges.iter().all(|it| it.voters.len() == 3 && !it.voters.contains(&victim))
        });
        self.end_phase("repair");
    }

    fn delete_and_merge(&mut self, bulk: &Bulk) {
        let before = self.cluster.status().ranges.len();
        bulk.delete_most(&self.cluster.addresses());
        self.cluster.wait_until("half of the ranges are merged away", |status| {
            status.ranges.len() <= before / 2
        });
        bulk.assert_mostly_deleted(&self.cluster.addresses());
        self.end_phase("merge");
    }

    /// Compares the replicas, and stops the clients and the cluster.
    fn finish(mut self) -> Workload {
        self.cluster.admin("check").unwrap();
        self.workload.wait_for_progress(&self.cluster.addresses());
        self.workload.stop(self.cluster.addresses()[0]);
        self.check_phase("check");
        println!("{:?}", self.workload.assert_strictly_serializable());
        self.workload
    }

    fn end_phase(&mut self, name: &str) {
        self.workload.wait_for_progress(&self.cluster.addresses());
        self.check_phase(name);
    }

    /// Prints the figures of a phase, and checks its requests and the nodes' memory.
    fn check_phase(&mut self, name: &str) {
        let (samples, peaks) = (self.workload.take_samples(), self.cluster.peak_bytes());
        let mut latencies = Vec::from_iter(samples.iter().map(|it| it.time.end - it.time.start));
        latencies.sort();
        let percentile = |percent: usize| latencies[(latencies.len() * percent).div_ceil(100) - 1];
        println!(
            "{name:7} {:5.1} s, {:2} ranges, peak {:3} MiB, {:5} requests, \
             p99 {:4} ms, longest {:4} ms",
            self.phase_started.elapsed().as_secs_f64(),
            self.cluster.status().ranges.len(),
            peaks.values().max().unwrap() >> 20,
            samples.len(),
            percentile(99).as_millis(),
            percentile(100).as_millis(),
        );
        // The other nodes retry through the failover, so their clients see no error even then.
        for sample in samples.iter().filter(|sample| Some(sample.node) != self.killed) {
            assert!(sample.error.is_none(), "a request has failed: {sample:?}");
        }
        let limit = cache_bytes() + ALLOWANCE_BYTES;
        assert!(peaks.values().all(|peak| (1..=limit).contains(peak)), "limit {limit}: {peaks:?}");
        self.phase_started = Instant::now();
    }
}

#[test]
fn a_cluster_splits_grows_repairs_merges_and_is_restored_under_load() {
    serve_if_node();
    let _turn = take_turn();
    let (bulk, backup) = (Bulk::new(), test_support::temp_dir());
    println!(
        "{} MiB, a cache of {} MiB, {} cores",
        data_bytes() >> 20,
        cache_bytes() >> 20,
        cores()
    );

    let mut run = Run::new(Cluster::start(3, settings()), &Lists::new(), Instant::now());
    run.load(&bulk);
    run.grow();
    run.kill_and_repair();
    let started = Instant::now();
    run.cluster.admin(&format!("backup {}", backup.path().display())).unwrap();
    let backup_time = started..Instant::now();
    run.end_phase("backup");
    run.delete_and_merge(&bulk);
    let lock_waits = run.cluster.metric("router_lock_waits_total");
    println!("{lock_waits} waits for a lock");
    assert!(lock_waits > 0, "no requests have contended");
    let original = run.finish();

    // The backup came from five members, of which four were running.
    let (cluster, started) = (Cluster::start(3, settings()), Instant::now());
    cluster.admin(&format!("restore {}", backup.path().display())).unwrap();
    // A consistent backup fits into the original history as one read of all lists.
    let lists = original.read_all(cluster.addresses()[0]);
    original.record_read("the backup", backup_time, &lists);
    original.assert_strictly_serializable();

    let mut run = Run::new(cluster, &lists, started);
    run.end_phase("restore");
    bulk.assert_complete(&run.cluster.addresses());
    run.end_phase("verify");
    run.finish();
}
