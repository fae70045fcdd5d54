//! Clusters that grow beyond the nodes in their first configuration.

use std::path::Path;

use engine::{
    Client, Engine, EngineBuilder, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec, StartError,
};
use test_support::certs::Authority;
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::{Count, ask, member, nodes, single};
use crate::tls::node_files;

const GROUP: GroupId = GroupId(1);

/// Returns the configuration of `node`, which lists the first `founders` of `all`, and itself.
fn config(node: u64, founders: usize, all: &[NodeSpec], dir: &Path) -> EngineConfig {
    let (node, replicas) = (NodeId(node), Vec::from_iter(all[..founders].iter().map(|it| it.id)));
    let listed = all.iter().filter(|spec| spec.id == node || replicas.contains(&spec.id));
    let base = member(node, listed.cloned().collect(), dir.join(node.to_string()));
    let join = !replicas.contains(&node);
    EngineConfig { join, groups: vec![GroupSpec { id: GROUP, replicas }], ..base }
}

fn builder(config: EngineConfig) -> EngineBuilder {
    Engine::builder(config).state_machine(|_| Box::<Count>::default())
}

fn write(engines: &[&Engine]) -> u64 {
    let clients = Vec::from_iter(engines.iter().map(|engine| engine.client()));
    let reply = ask(&clients, |client: &Client| client.write(GROUP, "a").wait());
    u64::from_be_bytes(reply[..].try_into().unwrap())
}

fn wait_until_connected(engine: &Engine, peers: impl IntoIterator<Item = u64>) {
    for peer in peers {
        wait_for("the peer connects", || engine.view().is_connected(NodeId(peer)));
    }
}

/// Starts node 1 alone, and adds node 2 with a replica.
fn grow(all: &[NodeSpec], dir: &Path) -> [Engine; 2] {
    let first = builder(config(1, 1, all, dir)).start().unwrap();
    write(&[&first]);
    let second = builder(config(2, 1, all, dir)).start().unwrap();
    let admin = first.client().cluster_admin(TIMEOUT);
    admin.add_node(&all[1]).unwrap();
    admin.change_replicas(GROUP, Some(NodeId(2)), None).unwrap();
    [first, second]
}

#[test]
fn a_single_node_grows_with_or_without_a_peer_port() {
    let placeholder = single("unused", 1).nodes.remove(0);
    let all = nodes(2);
    for all in [all.clone(), vec![placeholder, all[1].clone()]] {
        let dir = temp_dir();
        let [first, second] = grow(&all, dir.path());
        let count = write(&[&first, &second]);
        drop(first);
        let first = builder(config(1, 1, &all, dir.path())).start().unwrap();
        assert!(write(&[&first, &second]) > count);
    }
}

#[test]
fn a_single_founder_that_lost_its_disk_founds_no_second_cluster() {
    let (all, dir, empty) = (nodes(2), temp_dir(), temp_dir());
    let [first, second] = grow(&all, dir.path());
    drop(first);
    wait_for("the founder is down", || !second.view().is_connected(NodeId(1)));
    // It may also return as the first node that has a secret.
    for cluster_secret in [None, engine::ClusterSecret::new(&"0123456789".repeat(4)).ok()] {
        let config = EngineConfig { cluster_secret, ..config(1, 1, &all, empty.path()) };
        let error = builder(config).start().unwrap_err();
        assert!(matches!(error, StartError::Config(_)), "{error}");
        assert!(error.to_string().contains("a running cluster remembers this node"), "{error}");
    }
}

#[test]
fn founders_that_lost_their_disks_join_the_nodes_that_joined_them() {
    let (all, dir, empty, ca) = (nodes(5), temp_dir(), temp_dir(), Authority::new());
    let start = |node, data: &Path| {
        let (tls, specs) = (Some(node_files(&ca, node, dir.path())), all.clone());
        let locate = move |id: NodeId| specs.get(id.0 as usize - 1).cloned();
        let config = EngineConfig { tls, ..config(node, 3, &all, data) };
        builder(config).auto_join(locate).start().unwrap()
    };
    let founders = [1, 2, 3].map(|node| start(node, dir.path()));
    write(&founders.each_ref());
    let others = [4, 5].map(|node| start(node, dir.path()));
    others.iter().for_each(|engine| wait_until_connected(engine, 1..=3));
    let uuid = others[0].view().cluster_uuid();
    drop(founders);

    for founder in &[1, 2, 3].map(|node| start(node, empty.path())) {
        assert_eq!(Some(wait_for("a UUID", || founder.view().cluster_uuid())), uuid);
        wait_until_connected(founder, 4..=5);
        let replicas: u64 = founder.view().shards().iter().map(|shard| shard.groups.read()).sum();
        assert_eq!(replicas, 0);
    }
}
