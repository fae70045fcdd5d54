//! `RaftNode` and the engine name each other's data directories and leave them unchanged. An
//! incomplete directory is refused.

use std::io;
use std::path::Path;

use chainfire::{EngineAdapter, GroupId, NodeConfig, RaftNode, StartError};
use engine::{Engine, EngineConfig, OfflineError, OfflineNode};
use test_support::listing::Listing;
use test_support::temp_dir;

use crate::support::{List, config, members, small, start};

fn start_engine(data: &Path) -> Result<Engine, engine::StartError> {
    let config = small(EngineConfig::single(data, 1));
    Engine::builder(config).state_machine(|_| Box::new(EngineAdapter::new(List::default()))).start()
}

/// Returns a stopped engine's directory, and a configuration with the same directory and IDs.
fn engine_directory(root: &Path) -> NodeConfig {
    let config = config(1, &members(1), root);
    let engine = start_engine(&config.data).unwrap();
    engine.client().write(GroupId(1), "item").wait().unwrap();
    engine.shutdown();
    config
}

#[track_caller]
fn assert_names(owner: &str, error: &impl ToString) {
    let message = error.to_string();
    assert!(message.contains(&format!("belongs to {owner}")), "{message}");
    assert!(message.contains("(node 1 of cluster 0") && !message.contains("corrupt"), "{message}");
}

#[tokio::test]
async fn the_engine_names_a_raft_node_directory() {
    let root = temp_dir();
    // One member of three cannot catch up by itself, so its identity file has an extra line.
    for count in [1, 3] {
        let config = config(1, &members(count), &root.path().join(count.to_string()));
        let (data, node) = (config.data.clone(), start(config).await);
        if count == 1 {
            node.propose("item").await.unwrap();
        }
        node.shutdown().await;
        let before = Listing::of(&data);

        let error = start_engine(&data).unwrap_err();
        assert_names("ChainFire or another RaftNode program", &error);
        assert!(matches!(error, engine::StartError::Foreign { .. }));
        let error = OfflineNode::open(&data).err().unwrap();
        assert_names("ChainFire or another RaftNode program", &error);
        assert!(matches!(error, OfflineError::NoNode(_)));
        assert_eq!((engine::shards_of(&data), engine::key_groups_of(&data)), (None, None));
        assert!(Listing::of(&data) == before, "the directory was modified");
    }
}

#[tokio::test]
async fn raft_node_names_an_engine_directory() {
    let root = temp_dir();
    let config = engine_directory(root.path());
    let before = Listing::of(root.path());
    let owner = "FlareDB or another Multi-Raft engine program";

    let error = RaftNode::start(config.clone(), List::default).await.unwrap_err();
    assert_names(owner, &error);
    assert!(matches!(error, StartError::Foreign { .. }));
    let restored = chainfire::bootstrap_from_snapshot(&config, io::empty(), |_| Ok(()));
    assert_names(owner, &restored.unwrap_err());
    let salvaged = chainfire::salvage(&[config.data], GroupId(1), List::default, io::sink());
    assert_names(owner, &salvaged.unwrap_err());
    assert!(Listing::of(root.path()) == before, "the directory was modified");
}

#[tokio::test]
async fn a_restored_directory_does_not_start_without_its_snapshot() {
    let root = temp_dir();
    let [source, target] =
        ["source", "target"].map(|it| config(1, &members(1), &root.path().join(it)));
    let node = start(source.clone()).await;
    node.propose("item").await.unwrap();
    node.shutdown().await;
    let mut snapshot = Vec::new();
    chainfire::salvage(&[source.data], source.group, List::default, &mut snapshot).unwrap();
    chainfire::bootstrap_from_snapshot(&target, &snapshot[..], |_| Ok(())).unwrap();

    let (snapshots, aside) = (target.data.join("snapshots"), root.path().join("aside"));
    std::fs::rename(&snapshots, &aside).unwrap();
    // The first attempt creates a WAL.
    for _ in 0..2 {
        let error = RaftNode::start(target.clone(), List::default).await.unwrap_err();
        assert!(matches!(error, StartError::NoSnapshot { .. }), "{error}");
    }
    std::fs::rename(&aside, &snapshots).unwrap();
    start(target).await.shutdown().await;
}

#[cfg(feature = "server")]
#[test]
fn the_chainfire_commands_name_an_engine_directory() {
    use crate::support::cluster::{Cluster, Kind, PROGRAM};
    use test_support::ports::port_with;

    let nodes = Cluster::prepare(Kind::ChainFire, 3, "");
    nodes.write_config(0);
    let root = nodes.dir.path().join("engine");
    engine_directory(&root);
    std::fs::write(nodes.dir.path().join("backup.db"), "").unwrap();
    let before = Listing::of(&root);
    let port = port_with(&[10_000]);
    for line in [
        "start --config node-1.toml --node 1 --data engine/node-1",
        "restore --config node-1.toml --node 1 --data engine/node-1 --from backup.db",
        "salvage salvaged.db engine/node-1",
        &format!("dev --nodes 1 --port {port} --data engine"),
        &format!("dev --nodes 1 --port {port} --data engine/node-1"),
    ] {
        // A command that wrongly accepts the directory would never exit.
        let mut command = std::process::Command::new("timeout");
        command.args(["60", PROGRAM]).args(line.split(' ')).current_dir(nodes.dir.path());
        let output = command.output().unwrap();
        assert_names("FlareDB", &String::from_utf8_lossy(&output.stderr));
        assert_eq!(output.status.code(), Some(1), "{line}");
        assert!(Listing::of(&root) == before, "`{line}` modified the directory");
    }
}
