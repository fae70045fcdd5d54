//! Replicas that have wrong rows although their database reports no error.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use engine::{GroupId, Op};
use ranges::bare::Router;
use ranges::kv::KeyValue;
use ranges::storage::{MemoryStorage, Storage};
use ranges::{AdminError, Config, Node, Rows, Service};
use tempfile::TempDir;
use test_support::ports::addresses;
use test_support::temp_dir;
use test_support::wait::wait_for;

use super::{
    KEYS, assert_backup_is_complete, assert_filled, fill, key, wait_for_equal_replicas,
    wait_for_warning,
};
use crate::evaluation::run_commands_on_all_replicas;

/// Three nodes, whose databases a test can change.
struct Nodes<S: Service> {
    nodes: Vec<Node<S>>,
    databases: Vec<MemoryStorage>,
    dir: TempDir,
}

impl<S: Service> Nodes<S> {
    fn start(services: [S; 3], scrub_interval_ms: u64) -> Self {
        let (dir, peers) = (temp_dir(), Vec::from_iter((1..).zip(addresses(3))));
        let databases = Vec::from_iter((0..3).map(|_| MemoryStorage::default()));
        let start = |((node, service), database): ((u64, S), &MemoryStorage)| {
            let mut config = Config::new(node, dir.path().join(node.to_string()), peers.clone());
            (config.cores, config.election_timeout_ms) = (1, 400);
            config.scrub_interval_ms = scrub_interval_ms;
            config.placement.enabled = false;
            let builder = Node::builder(config, service).storage(database.clone());
            builder.engine_config(|engine| engine.segment_bytes = 16 << 20).start().unwrap()
        };
        let nodes = (1..).zip(services).zip(&databases).map(start).collect();
        Self { nodes, databases, dir }
    }

    /// Returns the index of the node that leads the last range.
    fn last_leader(&self) -> usize {
        let leader = || self.nodes[0].admin().status().unwrap().ranges.pop()?.leader;
        wait_for("a leader", leader) as usize - 1
    }

    /// Deletes the rows of some keys from one database.
    fn lose(&self, node: usize, numbers: std::ops::Range<usize>) {
        let (start, end) = (key(numbers.start).into_bytes(), key(numbers.end).into_bytes());
        // A row's key follows its space and its namespace.
        let is_lost = |stored: &Vec<u8>| (&start[..]..&end[..]).contains(&&stored[9..]);
        let snapshot = self.databases[node].snapshot().unwrap();
        let lost = snapshot.range(&[1], &[2]).map(|pair| pair.unwrap().0).filter(is_lost);
        let lost = Vec::from_iter(lost.map(|stored| (stored, None)));
        assert_eq!(lost.len(), numbers.len());
        self.databases[node].write(lost).unwrap();
    }
}

fn filled(scrub_interval_ms: u64) -> Nodes<KeyValue> {
    let cluster = Nodes::start([KeyValue; 3], scrub_interval_ms);
    cluster.nodes[0].admin().split_at("key/").unwrap();
    fill(&cluster.nodes[0].client());
    wait_for_equal_replicas(&cluster.nodes[0].admin());
    cluster
}

#[test]
fn a_merge_keeps_the_rows_that_one_replica_has_lost() {
    for distance_from_leader in [0, 1] {
        let cluster = filled(0);
        let (damaged, admin) =
            ((cluster.last_leader() + distance_from_leader) % 3, cluster.nodes[0].admin());
        cluster.lose(damaged, KEYS / 10..KEYS);
        let mut placement = admin.placement().unwrap();
        (placement.enabled, placement.min_ranges, placement.cooldown_ms) = (true, 1, 0);
        admin.set_placement(placement).unwrap();
        wait_for("the merge", || admin.status().unwrap().ranges.len() == 1);
        assert_filled(&cluster.nodes[(damaged + 1) % 3].client());
        wait_for_warning(&admin, &[&format!("the replica on node {} was corrupt", damaged + 1)]);
        wait_for_equal_replicas(&admin);
        assert_filled(&cluster.nodes[damaged].client());
    }
}

#[test]
fn a_backup_has_the_row_that_the_leader_has_lost() {
    let cluster = filled(0);
    let leader = cluster.last_leader();
    cluster.lose(leader, 10..11);
    let admin = cluster.nodes[leader].admin();
    assert_backup_is_complete(&admin);
    wait_for_equal_replicas(&admin);
    assert_filled(&cluster.nodes[leader].client());
}

#[test]
fn the_scrub_finds_a_lost_row_that_nobody_reads() {
    let cluster = filled(1000);
    let follower = (cluster.last_leader() + 1) % 3;
    cluster.lose(follower, KEYS - 2..KEYS - 1);
    let admin = cluster.nodes[(follower + 1) % 3].admin();
    wait_for_warning(
        &admin,
        &["range 3", "was corrupt, and was replaced", "do not match their checksum"],
    );
    assert!(cluster.nodes[follower].prometheus("kv").contains("kv_range_corrupt{range=\"3\"} 1"));
    wait_for_equal_replicas(&admin);
}

/// Takes a fee from each deposit, and replies with the balance.
struct Bank(Arc<AtomicU64>);

impl Service for Bank {
    type Command = u64;
    type Query = ();
    type Reply = u64;
    type Error = ();

    fn apply(&self, key: &[u8], amount: u64, rows: &mut Rows<'_>) -> Result<u64, ()> {
        let balance = self.read(key, (), rows)? + amount - self.0.load(Relaxed);
        rows.store("balance", &balance);
        Ok(balance)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<u64, ()> {
        Ok(rows.load("balance").unwrap_or(0))
    }
}

fn deposit_with_fees(fees: [u64; 3]) -> (Nodes<Bank>, [Arc<AtomicU64>; 3]) {
    let fees = fees.map(|fee| Arc::new(AtomicU64::new(fee)));
    let cluster = Nodes::start(fees.clone().map(Bank), 0);
    // A replica that starts later would copy the balance.
    wait_for_equal_replicas(&cluster.nodes[0].admin());
    cluster.nodes.iter().for_each(|node| run_commands_on_all_replicas(node.engine()));
    cluster.nodes[0].client().write("alice", 100).wait().unwrap();
    (cluster, fees)
}

#[test]
fn a_replica_with_another_fee_is_reported_and_rebuilt() {
    let (cluster, _) = deposit_with_fees([1, 1, 2]);
    let admin = cluster.nodes[0].admin();
    wait_for_warning(&admin, &["range 2", "node 3 had diverged", "nodes [1, 2] and [3]"]);
    assert!(cluster.nodes[2].prometheus("bank").contains("bank_range_diverged{range=\"2\"} 1"));
    wait_for_equal_replicas(&admin);
    assert_eq!(cluster.nodes[2].client().read("alice", ()).wait(), Ok(99));
    assert!(cluster.dir.path().join("3/quarantine/range-2.snapshot").exists());
}

#[test]
fn without_a_majority_nothing_is_rebuilt_until_the_operator_asks() {
    let (cluster, fees) = deposit_with_fees([1, 2, 3]);
    let admin = cluster.nodes[0].admin();
    wait_for_warning(&admin, &["range 2: its replicas have diverged", "[1] and [2] and [3]"]);
    let mut digests = Vec::from_iter(admin.check().unwrap().remove(0).digests.into_values());
    digests.dedup();
    assert_eq!(digests.len(), 3);

    for (range, node) in [(9, 3), (2, 9)] {
        let refused = admin.rebuild_replica(range, node);
        assert!(matches!(refused, Err(AdminError::Refused(_))), "{refused:?}");
    }

    // A copy of one replica does not outvote the third.
    fees.iter().for_each(|fee| fee.store(0, Relaxed));
    admin.rebuild_replica(2, 3).unwrap();
    let mut earlier = Vec::new();
    for _ in 0..3 {
        cluster.nodes[0].client().write("bob", 1).wait().unwrap();
        earlier = wait_for("another comparison", || {
            let mut warnings = admin.status().unwrap().warnings;
            warnings.retain(|it| it.contains("have diverged") && it.contains(", 3]"));
            Some(warnings).filter(|it| !it.is_empty() && *it != earlier)
        });
    }
    let odd = if earlier[0].contains("[1, 3]") { 2 } else { 1 };
    assert!(!cluster.dir.path().join(format!("{odd}/quarantine")).exists());
    admin.rebuild_replica(2, odd).unwrap();
    wait_for_equal_replicas(&admin);
    // Without the fees, a replay of the log would give 100.
    let kept = 3 - odd;
    assert_eq!(cluster.nodes[2].client().read("alice", ()).wait(), Ok(100 - kept));
}

#[test]
fn two_corrupt_replicas_are_rebuilt_one_after_the_other() {
    let cluster = filled(500);
    let leader = cluster.last_leader();
    cluster.lose(leader, 10..11);
    cluster.lose((leader + 1) % 3, 20..21);
    let admin = cluster.nodes[(leader + 2) % 3].admin();
    for node in [leader + 1, (leader + 1) % 3 + 1] {
        wait_for_warning(&admin, &[&format!("node {node} was corrupt, and was replaced")]);
    }
    wait_for_equal_replicas(&admin);
    assert_filled(&cluster.nodes[leader].client());
}

#[test]
fn a_merge_without_a_majority_saves_the_states_that_it_discards() {
    let fees = [0; 3].map(|fee| Arc::new(AtomicU64::new(fee)));
    let cluster = Nodes::start(fees.clone().map(Bank), 0);
    let (admin, client) = (cluster.nodes[0].admin(), cluster.nodes[0].client());
    admin.split_at("b").unwrap();
    wait_for_equal_replicas(&admin);
    fees.iter().zip(1..).for_each(|(fee, value)| fee.store(value, Relaxed));
    cluster.nodes.iter().for_each(|node| run_commands_on_all_replicas(node.engine()));
    client.write("bob", 100).wait().unwrap();

    // The autopilot would not begin this merge once it has compared the replicas.
    let (mut router, started) = (Router::new(1, Duration::MAX), Instant::now());
    let engine = cluster.nodes[0].engine().client().forwarding();
    router.merge(GroupId(3), Some("b".into()), ());
    wait_for("the merge", || {
        for (ticket, group, op) in
            router.poll(engine.view(), started.elapsed().as_millis() as u64, 0)
        {
            let pending = match op {
                Op::Write(entry) => engine.write(group, entry),
                Op::Read(query) => engine.read(group, query),
                other => panic!("a merge has sent {other:?}"),
            };
            router.outcome(ticket, pending.wait());
        }
        !router.take_finished().is_empty()
    });
    let kept = 100 - client.read("bob", ()).wait().unwrap();
    for node in (1..=3).filter(|node| *node != kept) {
        let path = cluster.dir.path().join(format!("{node}/quarantine/range-3-merged.snapshot"));
        let parts = ["range 3", "without a majority", &format!("saved in {}", path.display())];
        wait_for_warning(&admin, &parts);
        assert!(std::fs::read(path).unwrap().windows(3).any(|it| it == b"bob"));
    }
}
