//! Nodes that show each other certificates: they work as ever, also for snapshots and across
//! shards, and whoever has no certificate that speaks for it takes no part.

use std::fs;
use std::path::Path;

use engine::{Client, Engine, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec, TlsFiles};
use test_support::certs::Authority;
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::{Count, ask, member, metric, nodes, single};

const GROUPS: u64 = 4;

/// Writes the files of a node that trusts `ca`, and whose certificate `signer` issues for `name`.
fn write_files(signer: &Authority, name: &str, ca: &Authority, dir: &Path) -> TlsFiles {
    let [cert, key] = signer.sign(&[name]);
    let dir = dir.join(format!("certificates-{name}"));
    fs::create_dir_all(&dir).unwrap();
    let write = |name: &str, text: &str| {
        let path = dir.join(name);
        fs::write(&path, text).unwrap();
        path
    };
    TlsFiles {
        cert: write("cert.pem", &cert),
        key: write("key.pem", &key),
        ca: write("ca.pem", ca.pem()),
        domain: "example".to_owned(),
    }
}

/// Writes valid files for a node.
pub(crate) fn node_files(ca: &Authority, node: u64, dir: &Path) -> TlsFiles {
    write_files(ca, &format!("node-{node}.example"), ca, dir)
}

fn start(node: u64, nodes: &[NodeSpec], folder: &Path, tls: Option<TlsFiles>) -> Engine {
    let replicas: Vec<NodeId> = nodes.iter().map(|n| n.id).collect();
    let group = |id| GroupSpec { id: GroupId(id), replicas: replicas.clone() };
    let config = EngineConfig {
        groups: (1..=GROUPS).map(group).collect(),
        key_groups: GROUPS as u32,
        shards: 2,
        segment_bytes: 256 << 10,
        snapshot_log_bytes: 64 << 10,
        tls,
        ..member(NodeId(node), nodes.to_vec(), folder.join(format!("node-{node}")))
    };
    // A snapshot is long enough to travel in many parts.
    Engine::builder(config).state_machine(|_| Box::new(Count::padded(1 << 20))).start().unwrap()
}

/// Writes to every group, wherever it is led.
fn write_all(clients: &[Client], times: u64) {
    for group in 1..=GROUPS {
        for _ in 0..times {
            ask(clients, |client| client.write(GroupId(group), vec![1; 4096]).wait());
        }
    }
}

#[test]
fn a_cluster_with_certificates_works_also_for_snapshots() {
    let (folder, ca, nodes) = (temp_dir(), Authority::new(), nodes(3));
    let files = |node| node_files(&ca, node, folder.path());
    let run = |node| start(node, &nodes, folder.path(), Some(files(node)));
    let engines = [run(1), run(2)];
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    write_all(&clients, 400);
    let taken = || engines.iter().map(|e| metric(e, "snapshots_taken")).min();
    wait_for("two snapshots of each group", || taken() >= Some(2 * GROUPS));
    // The third comes when the beginning of the log is gone.
    let third = run(3);
    wait_for("a snapshot of each is installed", || metric(&third, "snapshots_installed") == GROUPS);
    // Leader balancing may give it a group at any time.
    write_all(&[clients, vec![third.client()]].concat(), 1);
    let leaders = third.wait_for_leaders(TIMEOUT);
    assert!(leaders);
    let refused: u64 = engines.iter().map(|e| metric(e, "peers_refused")).sum();
    assert_eq!(refused + metric(&third, "peers_refused"), 0);
}

#[test]
fn a_joining_node_needs_its_certificate_to_learn_the_key_groups() {
    let (folder, ca, nodes) = (temp_dir(), Authority::new(), nodes(3));
    let files = |node| Some(node_files(&ca, node, folder.path()));
    // Node 1 is down, and node 2 has not heard of node 3.
    let _engine = start(2, &nodes[..2], folder.path(), files(2));
    let joiner = member(NodeId(3), nodes.clone(), folder.path().join("node-3"));
    let joiner = EngineConfig { tls: files(3), ..joiner };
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
    let (folder, old, new, nodes) = (temp_dir(), Authority::new(), Authority::new(), nodes(2));
    let files = |ca: &Authority, node| node_files(ca, node, folder.path());
    let run = |ca, node| start(node, &nodes, folder.path(), Some(files(ca, node)));
    let (first, second) = (run(&old, 1), run(&old, 2));
    write_all(&[first.client(), second.client()], 1);
    // The old authority is believed no more. Who starts now knows only the new one.
    files(&new, 1);
    second.shutdown();
    let second = run(&new, 2);
    write_all(&[first.client(), second.client()], 1);
}

/// Nodes 1 and 2 are sound; what node 3 may be must not come in, whoever dials.
fn assert_third_is_refused(tls: impl Fn(&Authority, &Path) -> Option<TlsFiles>) {
    let (folder, ca, nodes) = (temp_dir(), Authority::new(), nodes(3));
    let files = |node| node_files(&ca, node, folder.path());
    let third = start(3, &nodes, folder.path(), tls(&ca, folder.path()));
    let engines = [1, 2].map(|node| start(node, &nodes, folder.path(), Some(files(node))));
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    write_all(&clients, 3);
    let refused = || -> u64 {
        let both = engines.iter().map(|e| metric(e, "peers_refused")).sum::<u64>();
        both + metric(&third, "peers_refused")
    };
    wait_for("somebody says no, more than once", || refused() > 4);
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
    assert_third_is_refused(|ca, folder| {
        Some(write_files(&Authority::new(), "node-3.example", ca, folder))
    });
}

#[test]
fn a_node_that_shows_the_certificate_of_another_takes_no_part() {
    assert_third_is_refused(|ca, folder| Some(node_files(ca, 2, &folder.join("x"))));
}

#[test]
fn a_node_that_dials_with_the_certificate_of_another_takes_no_part() {
    let (folder, ca, nodes) = (temp_dir(), Authority::new(), nodes(3));
    let files = |node| node_files(&ca, node, folder.path());
    // The lower of two nodes dials: this one says that it is node 1 and cannot show it.
    let first = start(1, &nodes, folder.path(), Some(node_files(&ca, 9, folder.path())));
    let engines = [2, 3].map(|node| start(node, &nodes, folder.path(), Some(files(node))));
    let refused = || engines.iter().map(|e| metric(e, "peers_refused")).min();
    wait_for("both say no", || refused() > Some(1));
    let up = |engine: &Engine, other| engine.view().is_connected(NodeId(other));
    assert!(!up(&first, 2) && !up(&first, 3));
    wait_for("the others are together", || up(&engines[0], 3) && up(&engines[1], 2));
    assert!(!up(&engines[0], 1) && !up(&engines[1], 1));
    assert_eq!(metric(&first, "entries_applied"), 0);
}

#[test]
fn files_that_are_of_no_use_keep_a_node_from_starting() {
    let (folder, ca) = (temp_dir(), Authority::new());
    let start = |tls: TlsFiles| {
        let config = EngineConfig { tls: Some(tls), ..single(folder.path().join("data"), 1) };
        let builder = Engine::builder(config).state_machine(|_| Box::<Count>::default());
        builder.start().unwrap_err().to_string()
    };
    let files = node_files(&ca, 1, folder.path());
    let missing = TlsFiles { key: folder.path().join("nowhere.pem"), ..files.clone() };
    let error = start(missing);
    assert!(error.contains("nowhere.pem"), "{error}");
    let error = start(TlsFiles { key: files.cert.clone(), ..files.clone() });
    assert!(error.contains("no key"), "{error}");
    let error = start(TlsFiles { domain: "not a name".to_owned(), ..files });
    assert!(error.contains("another domain"), "{error}");
}
