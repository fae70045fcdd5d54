//! Local reads on nodes that are 10 ms apart, under faults, splits and repairs.
//!
//! Rounds repeat for five seconds times `TEST_SCALE`, which also gives each node up to four cores.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use engine::GroupReport;
use test_support::hosts::Hosts;
use test_support::settings::{scaled, seed};
use test_support::slow_links::SlowLinks;
use test_support::wait::wait_for;

use crate::support::chaos::nemesis::{Fault, Nemesis};
use crate::support::chaos::operator::{Operator, Progress};
use crate::support::chaos::worker::Load;
use crate::support::cluster::Cluster;
use crate::support::node::info_number;
use crate::support::repair::wait_until_witnessed;

const ROUND_TRIP: Duration = Duration::from_millis(10);
/// The faults of the first round. Later rounds have as many random ones.
const PLAN: &[Fault] = &[Fault::Deafen, Fault::Pause];

/// The local and remote reads of each process, because a restart resets a node's counters.
#[derive(Default)]
struct ReadCounts(BTreeMap<u32, [u64; 2]>);

impl ReadCounts {
    fn totals(&self) -> [u64; 2] {
        [0_usize, 1].map(|kind| self.0.values().map(|counts| counts[kind]).sum())
    }

    /// Waits until followers hold leases, and most reads since the last call were local.
    fn wait_until_mostly_local(&mut self, cluster: &mut Cluster, groups: usize) {
        cluster.wait_until_ready();
        let before = self.totals();
        wait_for("most reads are local", || {
            for node in 1..=3 {
                let count = |field| info_number(cluster.client(node), field);
                self.0.insert(cluster.pid(node), ["local_reads", "remote_reads"].map(count));
            }
            let (after, leases) = (self.totals(), cluster.total("read_leases"));
            let (local, remote) = (after[0] - before[0], after[1] - before[1]);
            if local > remote && leases > groups as u64 {
                return Ok(());
            }
            Err(format!("{local} local and {remote} remote reads, {leases} leases"))
        });
    }
}

fn start() -> (SlowLinks, Cluster) {
    let mut cluster = Cluster::prepare_small("leases").with_hosts().with_standalone();
    let layout = &mut cluster.layout;
    let links = if cluster.hosts.is_some() {
        layout.peers = Hosts::relays();
        SlowLinks::in_front_of(Hosts::peers(), &layout.peers, ROUND_TRIP)
    } else {
        SlowLinks::with_round_trip(&layout.peers, ROUND_TRIP)
    };
    let with_repair = |line: String| line + "on_wal_corruption = 'repair'\n";
    layout.settings = links.settings().into_iter().map(with_repair).collect();
    layout.cores = scaled(1_usize).min(4);
    layout.groups = 3 * layout.cores;
    layout.read_leases = true;
    (links, cluster.started())
}

fn wait_for_three_voters(cluster: &Cluster, groups: usize) {
    let votes = |it: &&GroupReport| !it.stopped && it.applied.0 > 0 && it.conf.voters.len() == 3;
    let is_complete = |replicas: Vec<GroupReport>| replicas.iter().filter(votes).count() >= groups;
    wait_for("every group has three voters", || {
        (1..=3).all(|node| cluster.replicas(node).is_ok_and(is_complete))
    });
}

/// Kills a node, deletes its data, and waits until it is repaired.
fn replace_disk(cluster: &mut Cluster, node: usize, groups: usize) {
    wait_for_three_voters(cluster, groups);
    wait_until_witnessed(cluster, node);
    cluster.wipe(node);
    cluster.start_node(node);
    cluster.wait_until_ready();
    wait_for_three_voters(cluster, groups);
}

#[test]
fn local_reads_are_linearizable_under_faults_splits_and_repairs() {
    if let Some(status) = Hosts::rerun() {
        assert!(status.success(), "in network namespaces: {status}");
        return;
    }
    let (_links, mut cluster) = start();
    let (seed, nodes, progress) = (seed(1), cluster.layout.clients.clone(), Progress::default());
    let load = Load::start_standalone(&cluster, seed, 6);
    let mut nemesis = Nemesis::new(seed, load.shared().began, PLAN);
    let mut operator = Operator::new(&nodes, &progress, seed, true);
    let (mut reads, mut groups) = (ReadCounts::default(), cluster.layout.groups);
    reads.wait_until_mostly_local(&mut cluster, groups);
    loop {
        groups += 1;
        thread::scope(|scope| {
            scope.spawn(|| operator.reshard(groups));
            for _ in PLAN {
                nemesis.strike_in_rotation(&mut cluster);
                load.assert_running();
                reads.wait_until_mostly_local(&mut cluster, groups);
            }
        });
        replace_disk(&mut cluster, groups % 3 + 1, groups);
        reads.wait_until_mostly_local(&mut cluster, groups);
        if load.shared().began.elapsed() >= Duration::from_secs(scaled(5)) {
            break;
        }
    }
    let [local, remote] = reads.totals();
    println!("faults: {}; splits and repairs: {} each", nemesis.summary(), progress.started());
    println!("{local} local and {remote} remote reads");
    load.verify();
}
