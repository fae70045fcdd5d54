//! No kind of bulk traffic causes an election on links of 100 Mbit/s. The traffic lasts three
//! seconds, or two minutes with `TEST_SCALE=40`.
//!
//! All kinds fill the links of node 1. Elections are counted in the [`WATCHED`] groups, which have
//! that node and their leader as the only voters. Late heartbeats on one link therefore depose the
//! leader. Node 1 is drained, so no leadership transfer can change their terms.

mod cuts;
mod kinds;

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use test_support::settings::scaled;
use test_support::slow_links::SlowLinks;
use test_support::wait::wait_for;

use self::kinds::{Kind, Step};
use crate::support::cluster::Cluster;

const READ_GROUP: u64 = 1;
const WRITE_GROUP: u64 = 2;
const HANDOFF_GROUPS: [u64; 2] = [3, 4];
const IDLE_GROUP: u64 = 5;
/// These two are not watched: a replica can return to a node only after a leadership transfer.
const SNAPSHOT_GROUP: u64 = 6;
const LOG_GROUP: u64 = 7;
/// Groups with their leaders.
const WATCHED: [(u64, usize); 5] = [
    (READ_GROUP, 2),
    (WRITE_GROUP, 2),
    (HANDOFF_GROUPS[0], 2),
    (HANDOFF_GROUPS[1], 3),
    (IDLE_GROUP, 3),
];
/// This much data occupies a link for two seconds, which exceeds every election timeout.
const BACKLOG_MIB: usize = 24;

fn start() -> (SlowLinks, Cluster) {
    let mut cluster = Cluster::prepare("bulk-traffic").with_groups(7).with_standalone();
    let links = SlowLinks::start(&cluster.layout.peers);
    (cluster.layout.settings, cluster.layout.snapshot_log_bytes) = (links.settings(), 64 << 20);
    cluster.start_all();
    cluster.retry_admin(1, "node drain 1 --leaders-only");
    for (group, leader) in WATCHED {
        let other = if leader == 2 { 3 } else { 2 };
        cluster.retry_admin(1, &format!("group remove-replica {group} {other}"));
    }
    (links, cluster)
}

/// Waits for the leaders of the watched groups, and returns the sum of their terms.
fn total_terms(cluster: &Cluster) -> u64 {
    let term = |(group, leader): (u64, usize)| {
        let status = || cluster.replica(leader, group).filter(|it| it.leads && it.established);
        wait_for(&format!("node {leader} leads group {group}"), status).term.0
    };
    WATCHED.into_iter().map(term).sum()
}

/// The results of the steps of one kind.
#[derive(Debug, Default)]
struct Tally {
    mib: usize,
    failures: BTreeMap<String, usize>,
}

impl Tally {
    fn add(&mut self, result: Result<usize, String>) {
        match result {
            Ok(mib) => self.mib += mib,
            Err(cause) => *self.failures.entry(cause).or_default() += 1,
        }
    }
}

/// Repeats a step until the deadline has passed and the step has succeeded once.
fn repeat(mut step: Step<'_>, deadline: Instant) -> Vec<Result<usize, String>> {
    let mut results = Vec::new();
    wait_for("a step of the traffic succeeds", || {
        let result = step();
        results.push(result.clone());
        if Instant::now() < deadline {
            return Err("the deadline has not passed".to_owned());
        }
        if results.iter().any(Result::is_ok) { Ok(()) } else { result.map(drop) }
    });
    results
}

fn assert_no_election(kinds: &[Kind]) {
    let (links, cluster) = start();
    // The kinds share the backlog, except in a soak.
    let mib = scaled(BACKLOG_MIB / kinds.len()).min(BACKLOG_MIB);
    let mut steps = Vec::new();
    for &kind in kinds {
        steps.extend(kind.prepare(&cluster, mib).into_iter().map(|step| (kind, step)));
    }

    let (terms, delivered) = (total_terms(&cluster), links.delivered_bytes());
    let started = Instant::now();
    let deadline = started + Duration::from_secs(scaled(3));
    let mut tallies = BTreeMap::<Kind, Tally>::new();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for (kind, step) in steps {
            threads.push((kind, scope.spawn(move || repeat(step, deadline))));
        }
        for (kind, thread) in threads {
            let tally = tallies.entry(kind).or_default();
            thread.join().unwrap().into_iter().for_each(|result| tally.add(result));
        }
    });
    let (seconds, bytes) = (started.elapsed().as_secs_f64(), links.delivered_bytes() - delivered);
    let elections = total_terms(&cluster) - terms;

    println!("{kinds:?}: {seconds:.1} s, {bytes} bytes between nodes, {elections} elections");
    for (kind, Tally { mib, failures }) in &tallies {
        println!("  {kind:?}: {mib} MiB of values; failed attempts: {failures:?}");
    }
    assert_eq!(elections, 0);
    let moved_mib: usize = tallies.values().map(|tally| tally.mib).sum();
    assert!(bytes >= moved_mib << 20, "some of the traffic did not cross a link");
    assert_eq!(cluster.total("snapshot_bytes_sent") > 0, kinds.contains(&Kind::Snapshots));
}

#[test]
fn snapshots_cause_no_election() {
    assert_no_election(&[Kind::Snapshots]);
}

#[test]
fn log_catch_up_causes_no_election() {
    assert_no_election(&[Kind::CatchUp]);
}

#[test]
fn handoffs_cause_no_election() {
    assert_no_election(&[Kind::Handoffs]);
}

#[test]
fn cut_reads_cause_no_election() {
    assert_no_election(&[Kind::CutReads]);
}

#[test]
fn large_replies_cause_no_election() {
    assert_no_election(&[Kind::Replies]);
}

#[test]
fn large_writes_cause_no_election() {
    assert_no_election(&[Kind::Writes]);
}

#[test]
fn all_kinds_together_cause_no_election() {
    use Kind::{CatchUp, CutReads, Handoffs, Replies, Snapshots, Writes};
    assert_no_election(&[Snapshots, CatchUp, Handoffs, CutReads, Replies, Writes]);
}
