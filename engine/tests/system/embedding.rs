//! The features for embedders, on real nodes: on-disk state, clients, faults and placement.

mod clients;
mod cuts;
mod database;
mod evaluation;
mod failing_database;
mod faults;
mod full_database;
mod health;
mod last_copy;
mod on_disk;
mod own_commands;
mod placement;
mod processes;
#[path = "../compat/range_store/range.rs"]
mod range;
mod read_views;
mod reload;
mod seeding;
mod seeding_processes;
#[path = "../compat/range_store/server.rs"]
mod server;
mod shared_database;
mod slow_database;
mod slow_restore;
mod split;
mod split_store;
#[path = "../compat/range_store/store.rs"]
mod store;
mod transactions;
mod volume;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::{
    AdminStep, Client, Engine, EngineBuilder, EngineConfig, GroupId, NodeId, NodeSpec, TestCluster,
};
use tempfile::TempDir;
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::{single, small};

const FOUNDERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// These two share a shard on every node.
const GROUP: GroupId = GroupId(1);
const NEIGHBOUR: GroupId = GroupId(3);

/// Counts the snapshot files in a data directory.
fn snapshot_files(data: &Path) -> usize {
    let shards = data.read_dir().unwrap().flatten();
    shards.flat_map(|shard| shard.path().join("snapshots").read_dir()).flatten().count()
}

/// A [`TestCluster`] with its directory.
struct Cluster {
    nodes: TestCluster,
    _dir: TempDir,
}

impl Cluster {
    /// Starts four groups on three nodes, which others can join. The odd nodes have two shards.
    fn new(
        configure: impl Fn(u64, EngineBuilder) -> EngineBuilder + Send + Sync + 'static,
    ) -> Self {
        let cluster = Self::with_size(3, 4, move |config| {
            let node = config.node.0;
            let shards = 1 + node as usize % 2;
            configure(node, Engine::builder(EngineConfig { shards, ..config }))
        });
        cluster.wait_until_healthy();
        cluster
    }

    /// Starts any number of nodes and groups, and waits for the leaders.
    fn with_size(
        size: u64,
        groups: u64,
        build: impl Fn(EngineConfig) -> EngineBuilder + Send + Sync + 'static,
    ) -> Self {
        let _ = tracing_subscriber::fmt().with_test_writer().with_thread_names(true).try_init();
        let build = move |it| build(EngineConfig { snapshot_log_bytes: 1 << 20, ..small(it) });
        let dir = temp_dir();
        let nodes = TestCluster::new(dir.path(), size, groups, build).unwrap();
        assert!((1..=size).all(|node| nodes.engine(NodeId(node)).wait_for_leaders(TIMEOUT)));
        Self { nodes, _dir: dir }
    }

    fn wait_until_healthy(&self) {
        wait_for("healthy groups", || self.client(2).health(TIMEOUT).groups.is_empty());
    }

    fn data(&self, node: u64) -> PathBuf {
        self.nodes.data_dir(NodeId(node))
    }

    fn spec(&mut self, node: u64) -> NodeSpec {
        self.nodes.spec(NodeId(node)).unwrap()
    }

    fn engine(&self, node: u64) -> &Engine {
        self.nodes.engine(NodeId(node))
    }

    fn start(&mut self, node: u64) {
        self.nodes.start(NodeId(node)).unwrap();
    }

    fn stop(&mut self, node: u64) {
        self.nodes.stop(NodeId(node));
    }

    fn restart_all(&mut self) {
        (1..=3).for_each(|node| self.stop(node));
        (1..=3).for_each(|node| self.start(node));
    }

    fn client(&self, node: u64) -> Client {
        self.nodes.client(NodeId(node))
    }

    fn leads(&self, node: u64, group: GroupId) -> bool {
        let status = self.client(node).admin_step(group, AdminStep::status()).wait();
        status.is_ok_and(|status| status.leads && status.established)
    }

    fn make_leader(&self, node: u64, group: GroupId) {
        wait_for("the transfer", || {
            let transfer = AdminStep::transfer(NodeId(node)).on_leader();
            self.client(node).admin_step(group, transfer).wait().is_ok() && self.leads(node, group)
        });
    }
}
