//! Nodes of another cluster with the same name, and new nodes whose configuration would found one.

use test_support::process::run;
use test_support::resp::ask;
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::node::attribute;
use crate::support::repair::wait_until_witnessed;
use crate::support::tools::flaredb;

/// Enough keys to reach every group.
const KEYS: usize = 40;

pub(crate) fn write_keys(cluster: &Cluster, value: &str) {
    let mut client = ClusterClient::new(&cluster.layout.clients[..2]);
    (0..KEYS).for_each(|key| client.set(&format!("key-{key}"), value));
}

pub(crate) fn assert_keys(cluster: &Cluster, value: &str) {
    let mut client = ClusterClient::new(&cluster.layout.clients[..2]);
    for key in 0..KEYS {
        assert_eq!(client.retry(&["GET", &format!("key-{key}")]).text(), value);
    }
}

/// Waits for `text` in a node's log, and fails at once if any running node stops a replica.
pub(crate) fn wait_for_log(cluster: &mut Cluster, node: usize, text: &str) {
    wait_for(text, || {
        let log = cluster.process(node).output();
        assert!(!log.contains("old copy or was emptied"), "{log}");
        log.contains(text)
    });
}

pub(crate) fn assert_no_replica_stopped(
    cluster: &mut Cluster,
    nodes: impl IntoIterator<Item = usize>,
) {
    for node in nodes {
        let log = cluster.process(node).output();
        assert!(!log.contains("replica stopped") && !log.contains("All replicas stop"), "{log}");
    }
}

pub(crate) fn about(cluster: &Cluster, node: usize, field: &str) -> Option<String> {
    let about = ask(cluster.client(node), &["FLARE.ADMIN", "ME"]).ok()?;
    attribute(about.text(), ' ', field).map(str::to_owned)
}

/// Waits until all of `nodes` have a cluster UUID, and asserts that it is the same.
pub(crate) fn assert_one_uuid(cluster: &Cluster, nodes: std::ops::RangeInclusive<usize>) {
    let uuid = |node| wait_for("the node has a UUID", || about(cluster, node, "uuid"));
    let uuids = Vec::from_iter(nodes.map(uuid));
    assert!(uuids.iter().all(|uuid| *uuid == uuids[0]), "{uuids:?}");
}

/// Starts node 3 of the stopped cluster `other` at the addresses of the dead node 3 of `cluster`.
fn reuse_addresses(cluster: &mut Cluster, other: &mut Cluster) {
    cluster.kill(3);
    (other.layout.peers[2], other.layout.clients[2]) = (cluster.peer(3), cluster.client(3));
    wait_for("the peer port is free", || std::net::TcpStream::connect(cluster.peer(3)).is_err());
    other.start_node(3);
}

#[test]
fn a_node_of_another_cluster_is_refused_by_peers_and_tools() {
    let mut cluster = Cluster::start_small("example");
    let mut other = Cluster::start_small("example");
    write_keys(&cluster, "ours");
    write_keys(&other, "theirs");
    other.kill_all();
    reuse_addresses(&mut cluster, &mut other);
    for node in [1, 2] {
        wait_for_log(&mut cluster, node, "cluster UUID mismatch");
    }
    wait_for_log(&mut other, 3, "cluster UUID mismatch");
    cluster.kill(1);
    cluster.start_node(1);
    wait_for_log(&mut cluster, 1, "cluster UUID mismatch");
    assert_keys(&cluster, "ours");
    write_keys(&cluster, "later");

    let add = cluster.add_command(3);
    for command in [&add, "node drain 3 --leaders-only"] {
        let error = cluster.admin(1, command).unwrap_err();
        assert!(error.contains("a node of another cluster has this address"), "{error}");
    }
    assert_no_replica_stopped(&mut cluster, [1, 2]);
    assert_no_replica_stopped(&mut other, [3]);

    other.kill(3);
    let [file, ours, theirs] = [other.data(1).join("rest.rdb"), cluster.data(3), other.data(3)];
    let paths = [&file, &ours, &theirs].map(|path| path.to_str().unwrap());
    let error = flaredb(&[&["salvage"][..], &paths].concat()).unwrap_err();
    assert!(error.contains("different clusters"), "{error}");
    cluster.start_node(3);
    cluster.wait_until_connected();
    assert_keys(&cluster, "later");
}

/// Returns a stopped cluster with data, and a copy of its data directories with other addresses.
fn with_copy() -> (Cluster, Cluster) {
    let mut cluster = Cluster::start_small("example");
    write_keys(&cluster, "ours");
    let mut copy = Cluster::prepare("example");
    copy.layout.segment_bytes = cluster.layout.segment_bytes;
    for node in 1..=3 {
        cluster.kill(node);
        run(std::process::Command::new("cp").arg("-a").args([cluster.data(node), copy.data(node)]));
    }
    (cluster, copy)
}

#[test]
fn a_copy_does_not_start_while_its_original_runs() {
    let (mut cluster, mut copy) = with_copy();
    cluster.restart_all();
    cluster.wait_until_connected();
    std::fs::remove_file(copy.data(2).join("CLUSTER")).unwrap();
    for node in 1..=3 {
        copy.run(node, copy.command(node));
        assert_eq!(copy.process(node).wait().code(), Some(1));
        let error = copy.process(node).output();
        assert!(error.contains(&format!("still running at {}", cluster.peer(node))), "{error}");
    }
    assert_keys(&cluster, "ours");
    write_keys(&cluster, "later");
    assert_no_replica_stopped(&mut cluster, 1..=3);
}

#[test]
fn a_node_of_a_copy_of_the_cluster_stops_no_replica() {
    let (mut cluster, mut copy) = with_copy();
    copy.restart_all();
    copy.wait_until_connected();
    write_keys(&copy, "theirs");
    (1..=3).for_each(|node| wait_until_witnessed(&copy, node));
    copy.kill_all();
    cluster.restart_all();
    (1..=3).for_each(|node| wait_until_witnessed(&cluster, node));
    reuse_addresses(&mut cluster, &mut copy);
    for node in [1, 2] {
        wait_for_log(&mut cluster, node, "or to a copy of this one");
    }
    assert_keys(&cluster, "ours");
    assert_no_replica_stopped(&mut cluster, [1, 2]);
}

/// Returns a cluster of three nodes with data, whose configuration now lists five founders.
fn with_five_node_list(groups: usize, setting: &str) -> Cluster {
    let mut cluster = Cluster::prepare_small("example").with_groups(groups);
    cluster.layout.settings = vec![format!("on_wal_corruption = \"{setting}\"\n"); 5];
    cluster.start_all();
    write_keys(&cluster, "old");
    cluster.layout.founders = [cluster.prepare_joiner(), cluster.prepare_joiner()][1];
    cluster
}

fn replicas(cluster: &Cluster, node: usize) -> usize {
    wait_for("the node replies", || cluster.replicas(node)).len()
}

#[test]
fn new_nodes_that_find_a_running_cluster_found_nothing() {
    let mut cluster = with_five_node_list(6, "fail");
    cluster.start_node(4);
    assert_eq!(replicas(&cluster, 4), 0);

    // This one finds the cluster only after it has created its groups.
    (1..=4).for_each(|node| cluster.kill(node));
    cluster.start_node(5);
    assert!(replicas(&cluster, 5) > 0);
    cluster.layout.founders = 3;
    (1..=4).for_each(|node| cluster.start_node(node));
    cluster.layout.founders = 5;
    assert_eq!(cluster.process(5).wait().code(), Some(1));
    wait_for_log(&mut cluster, 5, "Restart the node");
    cluster.start_node(5);
    assert_eq!(replicas(&cluster, 5), 0);

    (4..=5).for_each(|node| _ = cluster.retry_admin(2, &cluster.add_command(node)));
    cluster.retry_admin(1, "group add-replica 1 4");
    cluster.retry_admin(1, "group add-replica 2 5");
    assert_keys(&cluster, "old");
    assert_one_uuid(&cluster, 1..=5);
    assert_no_replica_stopped(&mut cluster, 1..=5);
}

#[test]
fn a_node_that_lost_its_disk_learns_the_group_count_and_records_no_other() {
    let mut cluster = with_five_node_list(0, "repair");
    cluster.layout.founders = 3;
    for node in 4..=5 {
        cluster.start_node(node);
        cluster.retry_admin(2, &cluster.add_command(node));
    }
    cluster.layout.founders = 5;
    let count = |cluster: &Cluster| wait_for("the node replies", || about(cluster, 1, "groups"));
    cluster.wipe(1);
    cluster.start_node(1);
    assert_eq!(count(&cluster), "6");
    wait_for("the replicas are rebuilt", || replicas(&cluster, 1) == 6);

    // Without its peers, it can only derive a count.
    cluster.wipe(1);
    (2..=5).for_each(|node| cluster.kill(node));
    cluster.start_node(1);
    assert_eq!(count(&cluster), "10");
    assert_eq!(engine::key_groups_of(&cluster.data(1)), None);
    cluster.kill(1);
    (2..=5).for_each(|node| cluster.start_node(node));
    cluster.start_with(1, &["--join"]);
    assert_eq!(count(&cluster), "6");
    wait_for("the replicas are rebuilt", || replicas(&cluster, 1) == 6);
    assert_keys(&cluster, "old");
    assert_eq!(engine::key_groups_of(&cluster.data(1)), Some(6));
}

#[test]
fn a_founder_that_starts_late_creates_its_replicas() {
    let mut cluster = Cluster::prepare_small("late");
    (1..=2).for_each(|node| cluster.start_node(node));
    write_keys(&cluster, "early");
    cluster.start_node(3);
    assert_eq!(replicas(&cluster, 3), 6);
    cluster.wait_until_connected();
    assert_one_uuid(&cluster, 1..=3);
    assert_keys(&cluster, "early");
}
