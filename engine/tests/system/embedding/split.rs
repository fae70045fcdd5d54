//! Splits of a group on a shared database. `TEST_SCALE=256` makes the measured one 1 GiB.

use std::thread;
use std::time::{Duration, Instant};

use engine::{Bytes, ClusterAdminError, Engine, EngineConfig, GroupId};
use tempfile::TempDir;
use test_support::settings::scaled;
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use super::split_store::{Fault, MOVED, Store, put};
use super::{Cluster, GROUP, NEIGHBOUR};
use crate::support::{ask, metric};

/// It is not on the shard of [`GROUP`].
const DISTANT: GroupId = GroupId(2);
const VALUE_BYTES: usize = 64 << 10;

fn value(key: u64) -> Vec<u8> {
    vec![key as u8; VALUE_BYTES]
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

    /// Splits while `key`, which moves, is being written. Nodes from 1 to `running` are up.
    fn measure_split(&self, running: u64, child: GroupId, at: u64, key: u64) {
        let total = |name: &str| -> u64 {
            (1..=running).map(|node| metric(self.cluster.engine(node), name)).sum()
        };
        let names = ["wal_payload_bytes", "snapshot_bytes_sent"];
        let before = names.map(total);
        let client = self.cluster.client(1);
        let admin = client.cluster_admin(TIMEOUT);
        let split = thread::spawn(move || admin.split_group(GROUP, child.0, &put(at, b"")));
        let (started, mut parent_pause) = (Instant::now(), Duration::ZERO);
        let mut written_at = started;
        while self.write(GROUP, key, b"old") != MOVED {
            assert!(started.elapsed() < TIMEOUT, "no split: {:?}", split.join());
            parent_pause = parent_pause.max(written_at.elapsed());
            written_at = Instant::now();
            // These writes count as logged bytes too.
            thread::sleep(Duration::from_millis(1));
        }
        parent_pause = parent_pause.max(written_at.elapsed());
        assert!(self.write(child, key, b"new").is_empty());
        let child_pause = written_at.elapsed();
        assert_eq!(split.join().unwrap().unwrap(), child);
        let [logged, copied] = [0, 1].map(|place: usize| total(names[place]) - before[place]);
        println!(
            "{running} nodes, child {child}: logged {logged} bytes; longest time between writes \
             {parent_pause:?} in the parent, {child_pause:?} for a key that moves"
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
