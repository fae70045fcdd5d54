//! Splits of a group on a shared database. `TEST_SCALE=256` makes the measured one 1 GiB.
//! `TEST_ROUND_TRIP_MS` sets the delay between its nodes.

use std::thread;
use std::time::{Duration, Instant};

use engine::{AdminStep, Bytes, Client, ClusterAdminError, Engine, EngineConfig, GroupId, NodeId};
use tempfile::TempDir;
use test_support::settings::scaled;
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use super::split_store::{Fault, MOVED, Store, put};
use super::{Cluster, GROUP, NEIGHBOUR};
use crate::support::{Count, ask, metric};

/// It is not on the shard of [`GROUP`].
const DISTANT: GroupId = GroupId(2);
const VALUE_BYTES: usize = 64 << 10;

fn value(key: u64) -> Vec<u8> {
    vec![key as u8; VALUE_BYTES]
}

/// Writes a key until `is_done`, and once more. Follows it to `child` if it moves. Returns the
/// longest time between two acknowledgements, and the key's last owner.
fn write_continuously(
    client: Client,
    key: u64,
    child: GroupId,
    is_done: impl Fn() -> bool,
) -> (Duration, GroupId) {
    let (clients, mut owner) = ([client.forwarding()], GROUP);
    let (mut longest_gap, mut written_at) = (Duration::ZERO, Instant::now());
    loop {
        let is_last = is_done();
        while ask(&clients, |it| it.write(owner, put(key, b"new")).wait()) == MOVED {
            assert_ne!(owner, child, "key {key} has no owner");
            owner = child;
        }
        longest_gap = longest_gap.max(written_at.elapsed());
        written_at = Instant::now();
        if is_last {
            return (longest_gap, owner);
        }
    }
}

struct Ranges {
    cluster: Cluster,
    stores: [Store; 3],
    _databases: TempDir,
}

impl Ranges {
    /// Starts one group with the keys below `rows`, on three nodes with two shards each.
    fn new(rows: u64) -> Self {
        let dir = temp_dir();
        let stores = ["1", "2", "3"].map(|name| Store::create(&dir.path().join(name)).unwrap());
        let shared = stores.clone();
        let cluster = Cluster::with_size(3, 1, move |config| {
            let store = shared[config.node.0 as usize - 1].clone();
            let config = EngineConfig { shards: 2, snapshot_log_bytes: 32 << 20, ..config };
            Engine::builder(config).disk_state_machine(store)
        });
        let ranges = Self { cluster, stores, _databases: dir };
        ranges.cluster.make_leader(1, GROUP);
        (0..rows).for_each(|key| assert!(ranges.write(GROUP, key, &value(key)).is_empty()));
        ranges.wait_for_rows(rows);
        ranges
    }

    fn write(&self, group: GroupId, key: u64, value: &[u8]) -> Bytes {
        ask(&[self.cluster.client(1).forwarding()], |it| it.write(group, put(key, value)).wait())
    }

    fn split(&self, child: GroupId, at: u64) -> Result<GroupId, ClusterAdminError> {
        self.cluster.client(2).cluster_admin(TIMEOUT).split_group(GROUP, child.0, &put(at, b""))
    }

    fn wait_for_rows(&self, rows: u64) {
        wait_for("the rows", || self.stores.iter().all(|store| store.count_rows() == rows));
    }

    /// Waits until every replica of a group gives this reply for a key.
    fn wait_for_reply(&self, group: GroupId, key: u64, expected: &[u8]) {
        for node in 1..=3 {
            let read = || self.cluster.client(node).read_stale(group, put(key, b"")).wait();
            wait_for("the reply", || read().is_ok_and(|reply| reply == expected));
        }
    }

    /// Returns the median time of a request from node 1 to node 2 that needs no disk.
    fn measure_round_trip(&self) -> Duration {
        let client = self.cluster.client(1);
        let mut times = [(); 5].map(|()| {
            let started = Instant::now();
            client.admin_step(GROUP, AdminStep::status().on(NodeId(2))).wait().unwrap();
            started.elapsed()
        });
        times.sort_unstable();
        times[2]
    }

    /// Splits while key 0 and `key`, which moves, are being written.
    /// Nodes from 1 to `running` are up.
    fn measure_split(&self, running: u64, child: GroupId, at: u64, key: u64) {
        let total = |name: &str| -> u64 {
            (1..=running).map(|node| metric(self.cluster.engine(node), name)).sum()
        };
        let names = ["wal_payload_bytes", "snapshot_bytes_sent"];
        let millis = std::env::var("TEST_ROUND_TRIP_MS").map_or(10, |it| it.parse().unwrap());
        self.cluster.make_leader(1, GROUP);
        self.cluster.nodes.set_round_trip(Duration::from_millis(millis));
        let round_trip = self.measure_round_trip();
        let longest_sync = || self.stores.iter().map(Store::take_longest_sync).max().unwrap();
        longest_sync();
        let before = names.map(total);
        let admin = self.cluster.client(1).cluster_admin(TIMEOUT);
        let split = thread::spawn(move || admin.split_group(GROUP, child.0, &put(at, b"")));
        let [(parent_gap, low_owner), (child_gap, high_owner)] = thread::scope(|scope| {
            let writers = [0, key].map(|key| {
                let (client, split) = (self.cluster.client(1), &split);
                scope.spawn(move || write_continuously(client, key, child, || split.is_finished()))
            });
            writers.map(|writer| writer.join().unwrap())
        });
        self.cluster.nodes.set_round_trip(Duration::ZERO);
        assert_eq!(split.join().unwrap().unwrap(), child);
        assert_eq!([low_owner, high_owner], [GROUP, child]);
        let [logged, copied] = [0, 1].map(|place: usize| total(names[place]) - before[place]);
        let commit = longest_sync();
        let target = round_trip * 5 + commit;
        println!(
            "{running} nodes, child {child}: logged {logged} bytes, including the writes; longest \
             gap {parent_gap:?} in the parent, {child_gap:?} for a key that moves; round trip \
             {round_trip:?}, slowest database commit {commit:?}, target {target:?}"
        );
        assert!(logged < 1_000_000, "the split has logged {logged} bytes");
        assert_eq!(copied, 0);
    }
}

#[test]
fn a_split_logs_and_copies_no_rows_also_while_a_node_is_down() {
    let rows = scaled(64u64);
    let (half, quarter) = (rows / 2, rows / 4);
    println!("the group has {} MiB", (rows * VALUE_BYTES as u64) >> 20);
    let mut ranges = Ranges::new(rows);
    ranges.measure_split(3, NEIGHBOUR, half, half + 1);
    ranges.wait_for_reply(NEIGHBOUR, half + 1, b"new");
    ranges.cluster.stop(3);
    ranges.measure_split(2, DISTANT, quarter, quarter + 1);
    ranges.cluster.start(3);
    ranges.wait_for_reply(DISTANT, quarter + 1, b"new");
    ranges.wait_for_reply(GROUP, quarter, MOVED);
    // Node 3 has got the child by snapshot, and deletes its own part.
    ranges.wait_for_rows(rows);

    ranges.cluster.client(1).cluster_admin(TIMEOUT).destroy_group(GROUP).unwrap();
    ranges.wait_for_rows(rows - quarter);
    ranges.cluster.restart_all();
    ranges.wait_for_reply(NEIGHBOUR, half, &value(half));
    ranges.wait_for_reply(DISTANT, quarter, &value(quarter));
}

#[test]
fn a_restart_finishes_an_interrupted_adoption() {
    let mut ranges = Ranges::new(4);
    let faults = [Fault::BeforeCommit, Fault::AfterCommit, Fault::AfterCommit];
    ranges.stores.iter().zip(faults).for_each(|(store, fault)| store.set_fault(Some(fault)));
    let admin = ranges.cluster.client(1).cluster_admin(Duration::from_secs(1));
    wait_for("the failed adoptions", || {
        assert!(admin.split_group(GROUP, DISTANT.0, &put(2, b"")).is_err());
        ranges.stores.iter().filter(|store| store.has_tried_adoption()).count() >= 2
    });
    (1..=3).for_each(|node| ranges.cluster.stop(node));
    ranges.stores.iter().for_each(|store| store.set_fault(None));
    (1..=3).for_each(|node| ranges.cluster.start(node));
    ranges.wait_for_reply(DISTANT, 3, &value(3));
    assert_eq!(ranges.split(DISTANT, 2).unwrap(), DISTANT);
    ranges.wait_for_reply(GROUP, 3, MOVED);
    ranges.wait_for_rows(4);
}

#[test]
fn destroying_both_groups_during_a_handover_leaves_no_rows() {
    let ranges = Ranges::new(4);
    ranges.stores.iter().for_each(|store| store.set_fault(Some(Fault::BeforeCommit)));
    let admin = ranges.cluster.client(1).cluster_admin(Duration::from_millis(500));
    wait_for("the failed adoptions", || {
        assert!(admin.split_group(GROUP, DISTANT.0, &put(2, b"")).is_err());
        ranges.stores.iter().all(Store::has_tried_adoption)
    });
    let admin = ranges.cluster.client(1).cluster_admin(TIMEOUT);
    admin.destroy_group(GROUP).unwrap();
    admin.destroy_group(DISTANT).unwrap();
    ranges.wait_for_rows(0);
}

#[test]
fn a_state_machine_without_splits_is_left_unchanged() {
    let cluster = Cluster::with_size(1, 1, |config| {
        Engine::builder(config).state_machine(|_| Box::new(Count::default()))
    });
    let client = cluster.client(1);
    let error = client.cluster_admin(TIMEOUT).split_group(GROUP, DISTANT.0, b"m").unwrap_err();
    assert!(matches!(error, ClusterAdminError::SplitUnsupported(NodeId(1), GROUP)), "{error}");
    assert!(client.admin_step(DISTANT, AdminStep::status()).wait().is_err());
    assert_eq!(client.write(GROUP, "first").wait().unwrap()[..], 1u64.to_be_bytes());
}

#[test]
fn a_refused_split_changes_nothing_and_frees_the_number() {
    let ranges = Ranges::new(4);
    assert!(matches!(ranges.split(GROUP, 2), Err(ClusterAdminError::Usage(_))));
    assert!(matches!(ranges.split(DISTANT, u64::MAX), Err(ClusterAdminError::SplitRefused(GROUP))));
    let child = ranges.split(DISTANT, 2).unwrap();
    assert_eq!(Some(child), DISTANT.next_generation());
    assert!(matches!(ranges.split(DISTANT, 1), Err(ClusterAdminError::Exists(_))));
    ranges.wait_for_reply(GROUP, 1, &value(1));
    ranges.wait_for_reply(child, 2, &value(2));
}
