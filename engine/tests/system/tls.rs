//! Mutual TLS between peers. Replication and snapshots work on every shard, and a node without a
//! valid certificate for its ID is rejected.

use std::path::Path;

use engine::{Client, Engine, EngineConfig, GroupId, NodeId, TlsFiles};
use test_support::certs::Authority;
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use crate::cluster::{Topology, start_counting};
use crate::support::{Count, ask, metric, single};

const GROUPS: u64 = 4;

/// Writes valid files for a node.
pub(crate) fn node_files(ca: &Authority, node: u64, dir: &Path) -> TlsFiles {
    let [cert, key, ca] = ca.write_files(&format!("node-{node}.example"), dir);
    TlsFiles { cert, key, ca, domain: "example".to_owned() }
}

fn start(config: EngineConfig, tls: Option<TlsFiles>) -> Engine {
    let config = EngineConfig {
        key_groups: GROUPS as u32,
        shards: 2,
        segment_bytes: 256 << 10,
        snapshot_log_bytes: 64 << 10,
        tls,
        ..config
    };
    // The padding makes a snapshot transfer take many chunks.
    Engine::builder(config).state_machine(|_| Box::new(Count::padded(1 << 20))).start().unwrap()
}

/// Writes to every group on its leader.
fn write_all(clients: &[Client], times: u64) {
    for group in 1..=GROUPS {
        for _ in 0..times {
            ask(clients, |client| client.write(GroupId(group), vec![1; 4096]).wait());
        }
    }
}

#[test]
fn a_cluster_with_certificates_works_also_for_snapshots() {
    let (cluster, ca) = (Topology::new(3, GROUPS), Authority::new());
    let files = |node| node_files(&ca, node, cluster.dir());
    let run = |node| start(cluster.config(node), Some(files(node)));
    let engines = [run(1), run(2)];
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    write_all(&clients, 400);
    let taken = || engines.iter().map(|e| metric(e, "snapshots_taken")).min();
    wait_for("two snapshots of each group", || taken() >= Some(2 * GROUPS));
    // Node 3 starts after the logs were compacted.
    let third = run(3);
    wait_for("a snapshot of each is installed", || metric(&third, "snapshots_installed") == GROUPS);
    // Leader balancing may give it a group at any time.
    write_all(&[clients, vec![third.client()]].concat(), 1);
    assert!(third.wait_for_leaders(TIMEOUT));
    let refused: u64 = engines.iter().map(|e| metric(e, "peers_refused")).sum();
    assert_eq!(refused + metric(&third, "peers_refused"), 0);
}

#[test]
fn a_joining_node_needs_its_certificate_to_learn_the_key_groups() {
    let (cluster, ca) = (Topology::new(3, GROUPS), Authority::new());
    let files = |node| Some(node_files(&ca, node, cluster.dir()));
    // Node 1 is down, and node 2 has not heard of node 3.
    let mut config = cluster.config(2);
    config.nodes.truncate(2);
    config.groups.iter_mut().for_each(|group| group.replicas.truncate(2));
    let _engine = start(config, files(2));
    let joiner = EngineConfig { tls: files(3), groups: Vec::new(), ..cluster.config(3) };
    assert_eq!(u64::from(engine::ask_key_groups(&joiner).unwrap()), GROUPS);
    for wrong in [
        EngineConfig { tls: None, ..joiner.clone() },
        EngineConfig { tls: files(1), ..joiner.clone() },
        EngineConfig { cluster_id: joiner.cluster_id + 1, ..joiner },
    ] {
        let error = engine::ask_key_groups(&wrong).unwrap_err().to_string();
        assert!(error.contains("node 1 at ") && error.contains("node 2 at "), "{error}");
    }
}

#[test]
fn nodes_meet_by_renewed_certificates() {
    let (cluster, old, new) = (Topology::new(2, GROUPS), Authority::new(), Authority::new());
    let files = |ca: &Authority, node| node_files(ca, node, cluster.dir());
    let run = |ca, node| start(cluster.config(node), Some(files(ca, node)));
    let (first, second) = (run(&old, 1), run(&old, 2));
    write_all(&[first.client(), second.client()], 1);
    // Node 1 must reload its files, because node 2 restarts and trusts only the new CA.
    files(&new, 1);
    second.shutdown();
    let second = run(&new, 2);
    write_all(&[first.client(), second.client()], 1);
}

/// Asserts that nodes 1 and 2, which have valid certificates, reject a node 3 with these files.
fn assert_third_is_refused(tls: impl Fn(&Authority, &Path) -> Option<TlsFiles>) {
    let (cluster, ca) = (Topology::new(3, GROUPS), Authority::new());
    let files = |node| node_files(&ca, node, cluster.dir());
    let third = start(cluster.config(3), tls(&ca, cluster.dir()));
    let engines = [1, 2].map(|node| start(cluster.config(node), Some(files(node))));
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    write_all(&clients, 3);
    let all = [&engines[0], &engines[1], &third];
    let refused = || all.iter().map(|e| metric(e, "peers_refused")).sum::<u64>();
    wait_for("several handshakes are rejected", || refused() > 4);
    write_all(&clients, 3);
    for node in 1..=3 {
        let up = |engine: &Engine, other| engine.view().is_connected(NodeId(other));
        assert_eq!(up(&third, node), node == 3);
        assert!(engines.iter().all(|e| up(e, node) == (node != 3)), "node {node}");
    }
    assert_eq!(metric(&third, "entries_applied"), 0);
}

#[test]
fn a_plain_node_takes_no_part() {
    assert_third_is_refused(|_, _| None);
}

#[test]
fn a_node_of_another_authority_takes_no_part() {
    assert_third_is_refused(|ca, dir| {
        let trusted = node_files(ca, 3, dir).ca;
        Some(TlsFiles { ca: trusted, ..node_files(&Authority::new(), 3, &dir.join("other")) })
    });
}

#[test]
fn a_node_that_shows_the_certificate_of_another_takes_no_part() {
    assert_third_is_refused(|ca, dir| Some(node_files(ca, 2, &dir.join("x"))));
}

#[test]
fn a_node_that_dials_with_the_certificate_of_another_takes_no_part() {
    let (cluster, ca) = (Topology::new(3, GROUPS), Authority::new());
    let files = |node| node_files(&ca, node, cluster.dir());
    // The node with the lower ID dials. This one claims ID 1 with the certificate of node 9.
    let first = start(cluster.config(1), Some(node_files(&ca, 9, cluster.dir())));
    let engines = [2, 3].map(|node| start(cluster.config(node), Some(files(node))));
    let refused = || engines.iter().map(|e| metric(e, "peers_refused")).min();
    wait_for("both peers reject node 1", || refused() > Some(1));
    let up = |engine: &Engine, other| engine.view().is_connected(NodeId(other));
    assert!(!up(&first, 2) && !up(&first, 3));
    wait_for("nodes 2 and 3 are connected", || up(&engines[0], 3) && up(&engines[1], 2));
    assert!(!up(&engines[0], 1) && !up(&engines[1], 1));
    assert_eq!(metric(&first, "entries_applied"), 0);
}

#[test]
fn files_that_are_of_no_use_keep_a_node_from_starting() {
    let (dir, ca) = (temp_dir(), Authority::new());
    let start = |tls: TlsFiles| {
        let config = EngineConfig { tls: Some(tls), ..single(dir.path().join("data"), 1) };
        start_counting(config).unwrap_err().to_string()
    };
    let files = node_files(&ca, 1, dir.path());
    let missing = TlsFiles { key: dir.path().join("nowhere.pem"), ..files.clone() };
    let error = start(missing);
    assert!(error.contains("nowhere.pem"), "{error}");
    let error = start(TlsFiles { key: files.cert.clone(), ..files.clone() });
    assert!(error.contains("no key"), "{error}");
    let error = start(TlsFiles { domain: "not a name".to_owned(), ..files });
    assert!(error.contains("another domain"), "{error}");
}
