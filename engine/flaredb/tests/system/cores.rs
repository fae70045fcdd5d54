//! Nodes with different core counts, and changes of the count, with real processes.

mod rewrite;

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use test_support::ports::port_with;
use test_support::resp::{Reply, ask};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::node::{info_column, wait_until_up};
use crate::support::tools::{self, flaredb_command};

const KEYS: usize = 60;

fn start(cluster: &mut Cluster, node: usize, cores: usize, args: &[&str]) {
    cluster.layout.cores = cores;
    cluster.start_with(node, args);
}

fn start_all(cluster: &mut Cluster, cores: [usize; 3], args: &[&str]) {
    (1..=3).for_each(|node| start(cluster, node, cores[node - 1], args));
    cluster.wait_until_connected();
}

fn value(key: usize) -> String {
    format!("{key:<3000}")
}

/// Writes enough for snapshots and for log entries after them.
fn fill(cluster: &Cluster) {
    let mut client = ClusterClient::new(&cluster.layout.clients[..3]);
    for key in (0..KEYS).cycle().take(5 * KEYS) {
        client.set(&format!("key-{key}"), &value(key));
    }
}

fn assert_filled(nodes: &[SocketAddr]) {
    let mut client = ClusterClient::new(nodes);
    for key in 0..KEYS {
        assert_eq!(client.retry(&["GET", &format!("key-{key}")]).text(), value(key));
    }
}

/// Runs a tool, which must succeed, and returns both of its output streams.
fn run(args: &[&str]) -> String {
    tools::try_run(&mut flaredb_command(args), "").unwrap()
}

#[test]
fn unequal_nodes_forward_balance_quiesce_back_up_and_grow() {
    let mut cluster = Cluster::prepare_small("unequal").with_standalone();
    cluster.layout.groups = 12;
    start_all(&mut cluster, [2, 3, 1], &[]);
    fill(&cluster);

    // Each node forwards to every leader, and runs a transaction across groups by mail.
    let keys = Vec::from_iter((0..12).map(|key| format!("spread-{key}")));
    for node in 1..=3 {
        let (addr, value) = (cluster.standalone_addr(node), node.to_string());
        assert_filled(&[addr]);
        let pairs = keys.iter().flat_map(|key| [key.as_str(), &value]);
        let mset = Vec::from_iter(["MSET"].into_iter().chain(pairs));
        wait_for("MSET", || ask(addr, &mset).is_ok_and(|r| !matches!(r, Reply::Error(_))));
        let mut client = ClusterClient::new(&cluster.layout.clients);
        keys.iter().for_each(|key| assert_eq!(client.retry(&["GET", key]).text(), value));
    }

    wait_for("every core leads a group, and none more than three", || {
        let mut led =
            (1..=3).flat_map(|node| info_column(cluster.client(node), "core", "groups_led"));
        led.all(|groups| (1..=3).contains(&groups))
    });
    wait_for("only coalesced heartbeats are sent", || {
        let sent = || cluster.total("messages_sent");
        let before = sent();
        std::thread::sleep(Duration::from_millis(600));
        sent() == before
    });

    // The new node gets its replicas as snapshots, and then coordinates a cut.
    cluster.layout.cores = 4;
    let node = cluster.add_node();
    cluster.admin(2, "group add-replica all 4").unwrap();
    cluster.admin(3, "check").unwrap();
    wait_for("node 1 is safe to stop", || cluster.admin(4, "node safe-to-stop 1").is_ok());
    assert_eq!(info_column(cluster.client(node), "core", "groups"), [3, 3, 3, 3]);

    let directory = temp_dir();
    for via in [3, 4] {
        let (file, at) = (directory.path().join(format!("{via}.rdb")), cluster.client(via));
        let printed = run(&["backup", "--at", &at.to_string(), file.to_str().unwrap()]);
        assert!(printed.contains(&format!("saved {} keys", KEYS + keys.len())), "{printed}");
    }
}

#[test]
fn each_node_advertises_its_own_cores() {
    let mut cluster = Cluster::prepare_small("endpoints");
    for client in &mut cluster.layout.clients {
        *client = SocketAddr::from((Ipv4Addr::LOCALHOST, port_with(&[1, 2])));
    }
    let args = ["--client-endpoint", "core"];
    let assert_advertised = |cluster: &Cluster, cores: [u16; 3]| {
        let first = |node| cluster.client(node).port();
        let ports = (1..=3).flat_map(|node| first(node)..first(node) + cores[node - 1]);
        let ports = BTreeSet::from_iter(ports);
        wait_for("all nodes list the same ports", || {
            (1..=3).all(|node| {
                let Ok(nodes) = ask(cluster.client(node), &["CLUSTER", "NODES"]) else {
                    return false;
                };
                let port = |line: &str| line.split([':', '@']).nth(1)?.parse().ok();
                nodes.text().lines().filter_map(port).collect::<BTreeSet<u16>>() == ports
            })
        });
    };
    start_all(&mut cluster, [3, 1, 2], &args);
    assert_advertised(&cluster, [3, 1, 2]);
    fill(&cluster);
    cluster.kill(1);
    start(&mut cluster, 1, 2, &args);
    assert_advertised(&cluster, [2, 1, 2]);
    assert_filled(&cluster.layout.clients);
}

#[test]
fn a_peer_of_release_0_1_3_is_refused_with_the_remedy() {
    let mut cluster = Cluster::prepare_small("released");
    start(&mut cluster, 2, 2, &[]);
    wait_until_up(cluster.client(2));
    let identity = std::fs::read_to_string(cluster.data(2).join("NODE")).unwrap();
    let cluster_id = identity.split_whitespace().nth(1).unwrap();
    // Node 1, incarnation 1, shard 0 of 3, the release's features and command version, 6 groups.
    let mut hello = b"FLRHELLO\x02\0\0\0\0\0\0\0".to_vec();
    hello.extend(u128::from_str_radix(cluster_id, 16).unwrap().to_le_bytes());
    hello.extend([1u64, 1].into_iter().flat_map(u64::to_le_bytes));
    hello.extend([0u32, 3, 15 << 24 | 0xA7FF, 6].into_iter().flat_map(u32::to_le_bytes));
    let checksum = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI).checksum(&hello);
    hello[12..16].copy_from_slice(&checksum.to_le_bytes());
    let mut stream = test_support::connect(cluster.peer(2));
    stream.write_all(&hello).unwrap();
    assert_eq!(stream.read_to_end(&mut Vec::new()).unwrap(), 0);
    cluster.process(2).wait_for_output("or upgrade node by node to 0.1.4 first");
}

#[test]
fn founders_that_disagree_about_the_voters_do_not_connect() {
    let mut cluster = Cluster::prepare_small("disagree");
    let args = ["--replicas", "2"];
    start(&mut cluster, 1, 1, &args);
    start(&mut cluster, 2, 2, &args);
    for node in [1, 2] {
        cluster.process(node).wait_for_output("disagree about the voters");
    }
    // In a directory of the first release, equal counts do not undo the placement.
    cluster.process(2).terminate();
    for file in ["BOOTSTRAP", "CLUSTER"] {
        std::fs::remove_file(cluster.data(2).join(file)).unwrap();
    }
    start(&mut cluster, 2, 1, &args);
    cluster.process(2).wait_for_output("disagree about the voters");
    assert!(!cluster.process(1).output().contains("peer connected"));
}

#[test]
fn founders_that_disagreed_form_a_cluster_once_their_settings_are_equal() {
    let mut cluster = Cluster::prepare_small("corrected");
    let args = ["--replicas", "2"];
    start(&mut cluster, 1, 1, &args);
    start(&mut cluster, 2, 2, &args);
    cluster.process(2).wait_for_output("disagree about the voters");
    cluster.process(2).terminate();
    (2..=3).for_each(|node| start(&mut cluster, node, 1, &args));
    cluster.wait_until_connected();
}
