//! Automatic splits, merges, repairs and balancing.

use std::ops::Range;

use engine::{AdminOp, GroupId, NodeId};
use ranges::kv::KeyValue;
use ranges::{Config, Status, TestCluster};
use tempfile::TempDir;
use test_support::wait::wait_for;

type Cluster = TestCluster<KeyValue>;

const SPLIT_BYTES: u64 = 64 << 10;
const HOME: GroupId = GroupId(1);

fn start(nodes: u64, adjust: fn(&mut Config)) -> (TempDir, Cluster) {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::with_config(dir.path(), nodes, KeyValue, move |config| {
        let placement = &mut config.placement;
        (placement.split_bytes, placement.min_ranges) = (SPLIT_BYTES, 1);
        (placement.cooldown_ms, placement.grace_ms) = (0, 3000);
        adjust(config);
    });
    (dir, cluster.unwrap())
}

fn add_node(cluster: &mut Cluster, node: u64) {
    cluster.start(node).unwrap();
    cluster.admin(1).add_node(node, cluster.address(node).unwrap()).unwrap();
}

/// Writes 1 KiB under each key.
fn load(cluster: &Cluster, node: u64, keys: Range<u8>) {
    let client = cluster.client(node);
    for put in Vec::from_iter(keys.map(|key| client.put([key], vec![key; 1024]))) {
        put.wait().unwrap();
    }
}

fn assert_loaded(cluster: &Cluster, node: u64, keys: Range<u8>) {
    let client = cluster.client(node);
    for (key, get) in Vec::from_iter(keys.map(|key| (key, client.get([key])))) {
        assert_eq!(get.wait().unwrap().unwrap(), vec![key; 1024]);
    }
}

/// Waits until no change runs, every range has a leader, and `is_reached` holds.
fn settle(cluster: &Cluster, node: u64, what: &str, mut is_reached: impl FnMut(&Status) -> bool) {
    wait_for(what, || {
        let status = cluster.admin(node).status().unwrap();
        let is_led = status.ranges.iter().all(|range| range.leader.is_some());
        let is_settled = is_reached(&status) && is_led && status.changes.is_empty();
        is_settled.then_some(()).ok_or_else(|| status.to_string())
    });
}

fn is_split(status: &Status) -> bool {
    status.ranges.len() > 1 && status.ranges.iter().all(|range| range.bytes <= SPLIT_BYTES)
}

fn home_voters(cluster: &Cluster, node: u64) -> Vec<NodeId> {
    cluster.engine(node).client().view().with_group(HOME, |it| it.replicas.clone()).unwrap()
}

/// Returns the number of replicas on a node with one core, including that of the home group.
fn replicas_on(cluster: &Cluster, node: u64) -> usize {
    let text = cluster.engine(node).client().admin(GroupId(0), AdminOp::Groups).wait().unwrap();
    String::from_utf8_lossy(&text).lines().filter(|line| line.starts_with("group=")).count()
}

#[test]
fn ranges_split_by_size_and_merge_when_their_keys_are_deleted() {
    let (_dir, cluster) = start(3, |config| config.placement.merge_bytes = SPLIT_BYTES / 4);
    load(&cluster, 1, 0..180);
    settle(&cluster, 1, "the splits", is_split);
    assert_loaded(&cluster, 2, 0..180);

    for delete in Vec::from_iter((0..175).map(|key| cluster.client(1).delete([key]))) {
        delete.wait().unwrap();
    }
    settle(&cluster, 1, "the merges", |status| status.ranges.len() == 1);
    wait_for("the end of the retired groups", || (1..=3).all(|it| replicas_on(&cluster, it) == 2));
    assert_loaded(&cluster, 3, 175..180);
}

#[test]
fn ranges_split_while_a_node_is_down_and_it_gets_them_later() {
    let (_dir, mut cluster) = start(3, |_| {});
    load(&cluster, 1, 0..10);
    cluster.kill(3);
    load(&cluster, 1, 10..100);
    settle(&cluster, 1, "the splits", is_split);
    cluster.start(3).unwrap();
    settle(&cluster, 1, "the new replicas", |status| status.warnings.is_empty());
    cluster.stop(1);
    assert_loaded(&cluster, 3, 0..100);
}

#[test]
fn a_node_that_has_missed_a_split_completes_the_quorum_after_a_disk_is_lost() {
    let (_dir, mut cluster) = start(3, |config| config.election_timeout_ms = 300);
    load(&cluster, 1, 0..10);
    settle(&cluster, 1, "three replicas", |status| status.warnings.is_empty());
    cluster.kill(3);
    cluster.split_at([5]).unwrap();
    load(&cluster, 1, 10..20);
    cluster.kill(1);
    std::fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    cluster.stop(2);
    [2, 3, 1].into_iter().for_each(|node| cluster.start(node).unwrap());
    settle(&cluster, 2, "all replicas", |it| it.ranges.len() == 2 && it.warnings.is_empty());
    cluster.stop(2);
    assert_loaded(&cluster, 3, 0..20);
}

#[test]
fn groups_with_too_few_voters_are_reported_and_refilled() {
    let (_dir, cluster) = start(3, |config| config.placement.enabled = false);
    load(&cluster, 1, 0..10);
    let engine = cluster.engine(1).client().cluster_admin(test_support::wait::TIMEOUT);
    for group in [HOME, GroupId(2)] {
        engine.change_replicas(group, None, Some(NodeId(3))).unwrap();
    }
    settle(&cluster, 1, "the warnings", |status| {
        status.warnings.iter().filter(|it| it.contains("has 2 of 3 voters")).count() == 2
    });
    let mut placement = cluster.admin(1).placement().unwrap();
    placement.enabled = true;
    cluster.admin(1).set_placement(placement).unwrap();
    settle(&cluster, 1, "three voters", |it| it.warnings.is_empty() && it.nodes[2].ranges == 1);
}

#[test]
fn load_splits_a_range_until_each_hot_key_has_its_own() {
    let (_dir, cluster) = start(1, |config| config.placement.split_ops = 20);
    load(&cluster, 1, 0..20);
    settle(&cluster, 1, "a split between the hot keys", |status| {
        (0..50).for_each(|_| assert_loaded(&cluster, 1, 3..5));
        assert!(status.ranges.len() <= 3, "{status}");
        status.ranges.iter().any(|range| range.start == Some(vec![4]))
    });
}

#[test]
fn ascending_keys_are_not_split_by_load() {
    let (_dir, cluster) = start(1, |config| {
        (config.placement.split_bytes, config.placement.split_ops) = (0, 20);
    });
    cluster.split_at([1]).unwrap();
    let (client, mut numbers) = (cluster.client(1), 0u64..);
    // The two splits between the hot keys show that the autopilot had time for the last range too.
    settle(&cluster, 1, "the splits between the hot keys", |status| {
        for number in numbers.by_ref().take(200) {
            let keys = [vec![0, (number % 3) as u8], [&[1], &number.to_be_bytes()[..]].concat()];
            keys.into_iter().for_each(|key| _ = client.get(key).wait().unwrap());
        }
        assert_eq!(status.ranges.last().unwrap().start.as_ref().map_or(1, Vec::len), 1, "{status}");
        status.ranges.len() == 4
    });
}

#[test]
fn a_key_that_is_too_large_to_split_is_reported_until_it_is_deleted() {
    if test_support::ran_in_own_process() {
        return;
    }
    let log = tempfile::NamedTempFile::new().unwrap();
    tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).init();
    let (_dir, cluster) = start(1, |_| {});
    cluster.split_at([1]).unwrap();
    cluster.client(1).put([7], vec![0; 1 << 20]).wait().unwrap();
    let is_warning = |line: &str| line.contains("range 3 ") && line.contains("cannot be split");
    settle(&cluster, 1, "the warning", |it| matches!(&it.warnings[..], [one] if is_warning(one)));
    wait_for("the log", || std::fs::read_to_string(&log).unwrap().lines().any(is_warning));
    cluster.client(1).delete([7]).wait().unwrap();
    settle(&cluster, 1, "the end of the warning", |status| status.warnings.is_empty());
}

#[test]
fn a_huge_key_holds_up_no_other_split() {
    let (_dir, cluster) = start(1, |_| {});
    cluster.split_at([1]).unwrap();
    cluster.client(1).put([0], vec![0; 1 << 20]).wait().unwrap();
    load(&cluster, 1, 1..100);
    settle(&cluster, 1, "the splits", |status| {
        assert!(status.ranges.len() <= 5, "{status}");
        status.ranges.len() > 2 && status.ranges[1..].iter().all(|it| it.bytes <= SPLIT_BYTES)
    });
}

#[test]
fn the_replicas_of_a_dead_coordinator_are_replaced() {
    let (_dir, mut cluster) = start(3, |_| {});
    load(&cluster, 1, 0..20);
    add_node(&mut cluster, 4);
    settle(&cluster, 4, "a range on the new node", |it| {
        it.nodes.iter().any(|node| node.id == 4 && node.ranges == 1)
    });
    let dead = wait_for("a coordinator", || cluster.engine(1).client().view().leader(HOME));
    cluster.kill(dead.0);
    settle(&cluster, 4, "the repairs", |status| {
        let (home, range) = (home_voters(&cluster, 4), &status.ranges[0].voters);
        !home.contains(&dead) && !range.contains(&dead.0) && [home.len(), range.len()] == [3, 3]
    });
    assert_loaded(&cluster, 4, 0..20);
}

#[test]
fn voters_spread_over_zones() {
    let (_dir, mut cluster) = start(3, |config| config.zone = Some(config.node.max(2).to_string()));
    load(&cluster, 1, 0..20);
    add_node(&mut cluster, 4);
    settle(&cluster, 3, "one voter in each zone", |status| {
        matches!(status.ranges[0].voters[..], [_, 3, 4])
            && matches!(home_voters(&cluster, 3)[..], [_, NodeId(3), NodeId(4)])
    });
    assert_loaded(&cluster, 4, 0..20);
}

#[test]
fn balancing_fills_a_new_node_but_not_a_drained_one() {
    let (_dir, mut cluster) = start(3, |_| {});
    load(&cluster, 1, 0..30);
    [10, 20].into_iter().for_each(|key| cluster.split_at([key]).unwrap());
    add_node(&mut cluster, 4);
    cluster.admin(1).drain_node(4).unwrap();
    cluster.stop(4);
    cluster.start(4).unwrap();
    add_node(&mut cluster, 5);
    settle(&cluster, 1, "the balance", |_| {
        [1, 2, 3, 4, 5].map(|node| replicas_on(&cluster, node)) == [3, 3, 3, 0, 3]
    });
    assert_loaded(&cluster, 5, 0..30);
}
