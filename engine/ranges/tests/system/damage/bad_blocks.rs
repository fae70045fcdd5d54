//! Bad blocks in the default database of running nodes.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ranges::TestCluster;
use ranges::kv::KeyValue;
use test_support::temp_dir;
use test_support::wait::wait_for;

use super::{
    KEYS, assert_backup_is_complete, assert_filled, fill, key, wait_for_equal_replicas,
    wait_for_warning,
};

/// A key in the middle of each of the ranges 2, 3 and 4.
const MIDDLES: [usize; 3] = [KEYS / 6, KEYS / 2, 5 * KEYS / 6];

/// Starts three nodes, each of which has the rows of three ranges in its tables.
fn start(dir: &Path, scrub_interval_ms: u64) -> TestCluster<KeyValue> {
    let mut cluster = TestCluster::with_config(dir, 3, KeyValue, move |config| {
        (config.election_timeout_ms, config.scrub_interval_ms) = (400, scrub_interval_ms);
        config.placement.enabled = false;
    })
    .unwrap();
    ["key/1", "key/2"].into_iter().for_each(|key| cluster.split_at(key).unwrap());
    fill(&cluster.client(1));
    wait_for_equal_replicas(&cluster.admin(1));
    // A node flushes when it stops.
    (1..=3).for_each(|node| cluster.stop(node));
    (1..=3).for_each(|node| cluster.start(node).unwrap());
    wait_for_equal_replicas(&cluster.admin(1));
    cluster
}

fn tables(cluster: &TestCluster<KeyValue>, node: u64) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.data_dir(node).join("database")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == "table")).collect()
}

/// Returns the offset at which to damage a table, if any.
type Place<'a> = &'a dyn Fn(&[u8]) -> Option<usize>;

/// Flips a bit in the tables of a node, and returns those.
fn flip(cluster: &TestCluster<KeyValue>, node: u64, place: Place<'_>) -> Vec<PathBuf> {
    let flip_table = |path: PathBuf| {
        // Compaction may have deleted it.
        let (file, contents) = (fs::File::options().write(true).open(&path), fs::read(&path));
        let (file, contents) = file.ok().zip(contents.ok())?;
        let offset = place(&contents)?;
        file.write_all_at(&[contents[offset] ^ 0x10], offset as u64).ok().map(|()| path)
    };
    tables(cluster, node).into_iter().filter_map(flip_table).collect()
}

/// Damages some running nodes at once, and returns once each has found that.
fn damage(cluster: &TestCluster<KeyValue>, places: &[(u64, Place<'_>)]) {
    let flipped = Vec::from_iter(places.iter().map(|(node, place)| flip(cluster, *node, place)));
    for (&(node, place), mut flipped) in places.iter().zip(flipped) {
        let mut last_seen = Instant::now();
        wait_for("the node to find the damage", || {
            // A compaction that had already read the tables has replaced them by intact ones.
            if flipped.iter().any(|path| path.exists()) {
                last_seen = Instant::now();
            } else if last_seen.elapsed() > Duration::from_secs(10) {
                flipped = flip(cluster, node, place);
            }
            let warnings = cluster.admin(node).status().unwrap().warnings;
            warnings
                .iter()
                .any(|it| it.contains(&format!("node {node} ")) && it.contains("corrupt"))
        });
    }
}

/// Finds the row of this key, or of one that follows it closely.
fn row(number: usize) -> impl Fn(&[u8]) -> Option<usize> {
    move |contents| {
        let mut ends = (number..number + 20).map(|it| key(it).into_bytes().split_off(12));
        ends.find_map(|end| memchr::memmem::find(contents, &end))
    }
}

/// Writes the rows that [`row`] finds again, which reads their old values.
fn overwrite(cluster: &TestCluster<KeyValue>, number: usize) {
    let client = cluster.client(1);
    let writes = Vec::from_iter((number..number + 20).map(|it| client.put(key(it), vec![8; 200])));
    writes.into_iter().for_each(|write| drop(write.wait().unwrap()));
}

fn corrupt_ranges(cluster: &TestCluster<KeyValue>, node: u64) -> Vec<u64> {
    let warnings = cluster.admin(node).status().unwrap().warnings;
    let is_corrupt = |range: &u64| {
        let start = format!("range {range}: the replica on node {node}");
        warnings.iter().any(|it| it.starts_with(&start) && it.contains("corrupt"))
    };
    (2..=4).filter(is_corrupt).collect()
}

#[test]
fn a_bad_block_on_each_node_costs_each_one_replica() {
    let dir = temp_dir();
    let mut cluster = start(dir.path(), 500);
    let [first, second, third] = MIDDLES.map(row);
    damage(&cluster, &[(1, &first), (2, &second), (3, &third)]);
    for node in 1..=3 {
        let replaced = format!("range {}: the replica on node {node} was corrupt", node + 1);
        wait_for("the rebuild", || {
            assert_filled(&cluster.client(node));
            cluster.admin(node).status().unwrap().warnings.iter().any(|it| it.contains(&replaced))
        });
    }
    wait_for_equal_replicas(&cluster.admin(1));
    for node in 1..=3 {
        assert_eq!(corrupt_ranges(&cluster, node), [node + 1]);
        assert!(!cluster.data_dir(node).join("quarantine").exists());
    }
    assert_backup_is_complete(&cluster.admin(2));
    cluster.stop(1);
    assert_filled(&cluster.client(2));
}

#[test]
fn a_bad_block_stops_no_replica_while_a_node_is_down() {
    let dir = temp_dir();
    let mut cluster = start(dir.path(), 500);
    cluster.stop(3);
    damage(&cluster, &[(1, &row(MIDDLES[0]))]);
    let parts = ["range 2: the replica on node 1 is corrupt", "Start the nodes that are down"];
    wait_for_warning(&cluster.admin(1), &parts);
    // Node 1 cannot apply the writes to its bad block, and is needed for their quorum.
    overwrite(&cluster, MIDDLES[0]);
    // A replica votes before it applies, so only a later write shows that it has kept running.
    MIDDLES[1..].repeat(2).into_iter().for_each(|number| overwrite(&cluster, number));
    assert_filled(&cluster.client(1));

    cluster.start(3).unwrap();
    wait_for_warning(&cluster.admin(1), &["range 2: the replica on node 1 was corrupt"]);
    wait_for_equal_replicas(&cluster.admin(1));
    assert_eq!(corrupt_ranges(&cluster, 1), [2]);
}

#[test]
fn two_replicas_that_cannot_apply_are_rebuilt_one_after_the_other() {
    let dir = temp_dir();
    let mut cluster = start(dir.path(), 500);
    cluster.partition(&[3]);
    damage(&cluster, &[(1, &row(MIDDLES[1])), (2, &row(MIDDLES[1]))]);
    // Only node 3 can apply these. A damaged leader could not evaluate them.
    (1..=2).for_each(|node| crate::evaluation::run_commands_on_all_replicas(cluster.engine(node)));
    let (client, number) = (cluster.client(1), MIDDLES[1]);
    let writes = Vec::from_iter((number..number + 20).map(|it| client.put(key(it), vec![8; 200])));
    for node in [1, 2] {
        wait_for("the replica to refuse all queries", || {
            let ranges = cluster.admin(node).status().unwrap().ranges;
            ranges.iter().any(|range| range.group == 3 && range.start.is_none())
        });
    }
    cluster.heal();
    for node in [1, 2] {
        wait_for_warning(&cluster.admin(3), &[&format!("on node {node} was corrupt")]);
    }
    wait_for_equal_replicas(&cluster.admin(3));
    drop(writes);
    cluster.stop(3);
    assert_filled(&cluster.client(1));
}

#[test]
fn a_database_stays_while_another_node_lacks_its_replicas() {
    let dir = temp_dir();
    let mut cluster = start(dir.path(), 500);
    cluster.partition(&[3]);
    // A table begins with the metadata of all replicas.
    damage(&cluster, &[(1, &|_| Some(40)), (2, &|_| Some(40))]);
    for node in [1, 2] {
        let parts = [&*format!("node {node} has a corrupt database"), "move each `database/`"];
        wait_for_warning(&cluster.admin(node), &parts);
    }
    cluster.heal();
    for node in [1, 2] {
        let replaced = format!("node {node} has replaced its corrupt database");
        wait_for_warning(&cluster.admin(3), &[&replaced]);
    }
    wait_for_equal_replicas(&cluster.admin(3));
    cluster.stop(3);
    assert_filled(&cluster.client(1));
}

#[test]
fn a_node_starts_with_a_bad_block_of_metadata() {
    let dir = temp_dir();
    let mut cluster = start(dir.path(), 0);
    cluster.stop(1);
    assert!(!flip(&cluster, 1, &|_| Some(40)).is_empty());
    cluster.start(1).unwrap();
    wait_for_warning(&cluster.admin(2), &["node 1 has replaced its corrupt database"]);
    wait_for_equal_replicas(&cluster.admin(2));
}

#[test]
fn a_bad_filter_on_each_node_costs_no_replica() {
    // The header of a block is the magic number, and then its type.
    let filter =
        |contents: &[u8]| Some(contents.windows(5).rposition(|it| it == b"LSM\x03\x02")? + 40);
    for scrub_interval_ms in [0, 500] {
        let dir = temp_dir();
        let mut cluster = start(dir.path(), scrub_interval_ms);
        if scrub_interval_ms > 0 {
            damage(&cluster, &[(1, &filter), (2, &filter), (3, &filter)]);
        } else {
            (1..=3).for_each(|node| cluster.stop(node));
            (1..=3).for_each(|node| assert!(!flip(&cluster, node, &filter).is_empty()));
            (1..=3).for_each(|node| cluster.start(node).unwrap());
        }
        for node in 1..=3 {
            let parts = [&*format!("node {node} had a corrupt file"), "no key was lost"];
            wait_for_warning(&cluster.admin(node), &parts);
        }
        assert_filled(&cluster.client(1));
        assert!((1..=3).all(|node| corrupt_ranges(&cluster, node).is_empty()));
    }
}
