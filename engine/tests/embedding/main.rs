//! The features for embedders, on real nodes: on-disk state machines, faults and placement.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod faults;
mod on_disk;
mod placement;
mod processes;
#[path = "../../examples/range_store/range.rs"]
mod range;
#[path = "../../examples/range_store/server.rs"]
mod server;
#[path = "../../examples/range_store/store.rs"]
mod store;
#[path = "../support/mod.rs"]
mod support;
mod transactions;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::{
    AdminStep, Client, Engine, EngineBuilder, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec,
};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(90);
const FOUNDERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// These two share a shard on every node.
const GROUP: GroupId = GroupId(1);
const NEIGHBOUR: GroupId = GroupId(3);

fn wait_for(name: &str, holds: impl FnMut() -> bool) {
    support::wait_for(name, TIMEOUT, holds);
}

fn data_dir() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Counts the snapshot files in a data directory.
fn snapshot_files(data: &Path) -> usize {
    let shards = data.read_dir().unwrap().flatten();
    shards.flat_map(|shard| shard.path().join("snapshots").read_dir()).flatten().count()
}

/// Four groups on three nodes, and two nodes that can join. The odd nodes have two shards.
struct Cluster {
    engines: BTreeMap<u64, Engine>,
    specs: Vec<NodeSpec>,
    configure: Box<dyn Fn(u64, EngineBuilder) -> EngineBuilder>,
    dir: TempDir,
}

impl Cluster {
    fn new(configure: impl Fn(u64, EngineBuilder) -> EngineBuilder + 'static) -> Self {
        let _ = tracing_subscriber::fmt().with_test_writer().with_thread_names(true).try_init();
        let (specs, configure) = (support::nodes(5), Box::new(configure));
        let mut cluster = Self { engines: BTreeMap::new(), specs, configure, dir: data_dir() };
        (1..=3).for_each(|node| cluster.start(node));
        assert!(cluster.engines.values().all(|engine| engine.wait_for_leaders(TIMEOUT)));
        wait_for("healthy groups", || cluster.client(2).health(TIMEOUT).groups.is_empty());
        cluster
    }

    fn data(&self, node: u64) -> PathBuf {
        self.dir.path().join(node.to_string())
    }

    fn start(&mut self, node: u64) {
        let group = |id| GroupSpec { id: GroupId(id), replicas: FOUNDERS.to_vec() };
        let nodes = self.specs[..node.max(3) as usize].to_vec();
        let config = EngineConfig {
            groups: (1..=4).map(group).collect(),
            join: node > 3,
            shards: 1 + node as usize % 2,
            pin: false,
            segment_bytes: 1 << 20,
            snapshot_log_bytes: 1 << 20,
            ..EngineConfig::new(NodeId(node), nodes, self.data(node))
        };
        self.engines.insert(node, (self.configure)(node, Engine::builder(config)).start().unwrap());
    }

    fn stop(&mut self, node: u64) {
        self.engines.remove(&node).unwrap().shutdown();
    }

    fn restart_all(&mut self) {
        (1..=3).for_each(|node| self.stop(node));
        (1..=3).for_each(|node| self.start(node));
    }

    fn client(&self, node: u64) -> Client {
        self.engines[&node].client().forwarding()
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
