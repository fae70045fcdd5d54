//! A founder loses its disk, and starts with a configuration that lists no other current member.

use std::fs;
use std::net::SocketAddr;

use engine::NodeId;
use ranges::kv::KeyValue;
use ranges::{Config, Node};
use tempfile::TempDir;
use test_support::wait::{TIMEOUT, wait_for};

struct Site {
    dir: TempDir,
    addresses: Vec<SocketAddr>,
    founders: u64,
}

impl Site {
    fn new(founders: u64) -> Self {
        let dir = test_support::temp_dir();
        fs::write(dir.path().join("secret"), "0123456789".repeat(4)).unwrap();
        Self { dir, addresses: test_support::ports::addresses(5), founders }
    }

    fn address(&self, node: u64) -> SocketAddr {
        self.addresses[node as usize - 1]
    }

    /// Each node lists the founders and itself.
    fn start(&self, node: u64) -> Node<KeyValue> {
        let listed = (1..=5).filter(|id| *id <= self.founders || *id == node);
        let data = self.dir.path().join(node.to_string());
        let mut config = Config::new(node, data, listed.map(|id| (id, self.address(id))));
        (config.cores, config.join) = (1, node > self.founders);
        config.replicas = self.founders as usize;
        config.cluster_secret_file = Some(self.dir.path().join("secret"));
        Node::start(config, KeyValue).unwrap()
    }

    fn add_members(&self, first: &Node<KeyValue>) -> [Node<KeyValue>; 2] {
        let members = [4, 5].map(|node| self.start(node));
        for node in [4, 5] {
            wait_for("the node is added", || first.admin().add_node(node, self.address(node)));
        }
        await_connections(first);
        members
    }

    fn lose_disk(&self, first: Node<KeyValue>) {
        first.shutdown();
        fs::remove_dir_all(self.dir.path().join("1")).unwrap();
    }
}

fn await_connections(first: &Node<KeyValue>) {
    let is_connected = |node| first.engine().view().is_connected(NodeId(node));
    wait_for("the members connect", || is_connected(4) && is_connected(5));
}

/// Waits until nodes 1, 4 and 5 are the only ones, and have equal replicas.
fn await_three_replicas(node: &Node<KeyValue>) {
    wait_for("three equal replicas", || {
        let status = node.admin().status().map_err(|error| error.to_string())?;
        let checks = node.admin().check().map_err(|error| error.to_string())?;
        let is_placed = status.nodes.len() == 3
            && status.changes.is_empty()
            && status.ranges.iter().all(|range| range.voters == [1, 4, 5]);
        let are_equal = checks.iter().all(|check| check.is_ok() && check.digests.len() == 3);
        if is_placed && are_equal { Ok(()) } else { Err(format!("{status}{checks:?}")) }
    });
}

#[test]
fn a_founder_rejoins_the_nodes_that_have_replaced_the_other_founders() {
    let site = Site::new(3);
    let [first, replaced @ ..] = [1, 2, 3].map(|node| site.start(node));
    wait_for("the cluster serves", || first.client().put("key", "kept").wait());
    let (admin, _members) = (first.admin().with_timeout(TIMEOUT), site.add_members(&first));
    for (id, node) in (2..).zip(replaced) {
        admin.drain_node(id).unwrap();
        wait_for("the founder is removed", || admin.remove_node(id));
        node.shutdown();
    }
    await_three_replicas(&first);

    site.lose_disk(first);
    // It listens only briefly, and must be restarted if no member calls in that time.
    let first = wait_for("it has a UUID", || {
        let node = site.start(1);
        let view = node.engine().view();
        let has_failed = || view.shards()[0].failed.read() > 0;
        wait_for("it finds the cluster", || view.cluster_uuid().is_some() || has_failed());
        view.cluster_uuid().is_some().then_some(node)
    });
    assert_eq!(wait_for("it serves", || first.client().get("key").wait()), Some("kept".into()));
    await_three_replicas(&first);
}

#[test]
fn a_sole_founder_rejoins_the_nodes_that_have_joined_it() {
    let site = Site::new(1);
    let first = site.start(1);
    wait_for("the cluster serves", || first.client().put("key", "kept").wait());
    let _members = site.add_members(&first);
    let uuid = first.engine().view().cluster_uuid();

    site.lose_disk(first);
    // It listens only briefly, and founds another cluster if no member calls in that time.
    let first = wait_for("it has the cluster's UUID", || {
        let node = site.start(1);
        if Some(wait_for("a UUID", || node.engine().view().cluster_uuid())) == uuid {
            return Some(node);
        }
        site.lose_disk(node);
        None
    });
    await_connections(&first);
}
