//! The quorum checks of `RaftNode`, and its requests that must time out.

use std::fs;
use std::time::Duration;

use chainfire::{
    Bytes, ChangeError, ChangeRefusal, Condition, NodeConfig, NodeId, NodeOptions, RaftNode,
    WriteError,
};
use test_support::temp_dir;
use test_support::wait::wait_for_async;

use crate::support::{List, config, items, leader, members, start, start_all};

#[tokio::test]
async fn empty_members_form_a_group_only_with_all_others() {
    let (dir, members) = (temp_dir(), members(3));
    let request_timeout = Duration::from_secs(5);
    let start = |id| start(NodeConfig { request_timeout, ..config(id, &members, dir.path()) });
    let majority = [start(1).await, start(2).await];
    majority[0].propose("early").await.unwrap_err();
    assert_eq!(majority.each_ref().map(|node| node.cluster_uuid()), [None; 2]);
    let third = start(3).await;
    let append = async || third.propose("item").await;
    test_support::wait::wait_for_async("the group is formed", append).await;
}

#[tokio::test]
async fn removal_that_would_lose_the_quorum_is_refused() {
    let (dir, members) = (temp_dir(), members(3));
    let nodes = start_all(&members, dir.path()).await;
    wait_for_async("all are healthy", async || {
        nodes.iter().all(|node| node.health().count(Condition::Healthy) == 3)
    })
    .await;
    let leading = leader(&nodes).await;
    let [leading, live, dead] = [0, 1, 2].map(|offset| &nodes[(leading + offset) % 3]);
    dead.shutdown().await;
    let refused = Err(ChangeError::Refused(ChangeRefusal::Behind));
    assert_eq!(leading.remove(live.status().node).await, refused);
    assert_eq!(live.remove(leading.status().node).await, refused);
    assert_eq!(leading.add_learner(live.status().node).await, refused, "a demotion");
    assert_eq!(leading.health().voters[&dead.status().node], Condition::Unreachable);
    live.remove(dead.status().node).await.unwrap();
    leading.remove(live.status().node).await.unwrap();
    leading.propose("alone").await.unwrap();
}

#[tokio::test]
async fn small_segments_never_stop_a_follower() {
    let (dir, members) = (temp_dir(), members(3));
    let sized = async |id, segment_bytes| {
        let command_bytes_max = 1 << 20;
        let mut options = NodeOptions::default();
        options.bootstrap_with_majority = true;
        let config =
            NodeConfig { segment_bytes, command_bytes_max, ..config(id, &members, dir.path()) };
        RaftNode::start_with(config, options, List::default).await.unwrap()
    };
    let nodes = [sized(1, 4 << 20).await, sized(2, 4 << 20).await];
    nodes[0].propose(vec![0; 200_000]).await.unwrap();
    let small = sized(3, 64 << 10).await;
    assert_eq!(small.read(|list| list.items.len()).await, Ok(1));
    nodes[0].propose(vec![0; 900_000]).await.unwrap();
    assert_eq!(small.read(|list| list.items.len()).await, Ok(2));
    small.shutdown().await;
    let small = sized(3, 64 << 10).await;
    assert_eq!(small.read(|list| list.items.clone()).await, Ok(items(&nodes[0]).await));
}

#[tokio::test]
async fn sole_voter_promotes_a_live_learner_but_not_one_that_just_stopped() {
    let (dir, all) = (temp_dir(), members(2));
    let first = start(config(1, &[(NodeId(1), all[&NodeId(1)])].into(), dir.path())).await;
    let join = || start(NodeConfig { join: true, ..config(2, &all, dir.path()) });
    first.set_peer_address(NodeId(2), all[&NodeId(2)]).await;
    first.add_learner(NodeId(2)).await.unwrap();
    let learner = join().await;
    learner.read(|_| ()).await.unwrap();
    learner.shutdown().await;
    assert_eq!(first.promote(NodeId(2)).await, Err(ChangeError::Refused(ChangeRefusal::Behind)));
    let learner = join().await;
    wait_for_async("it is promoted", async || first.promote(NodeId(2)).await.is_ok()).await;
    assert_eq!(learner.propose("two voters").await, Ok(1));
}

#[tokio::test]
async fn a_node_that_has_lost_its_majority_says_what_is_known() {
    let (dir, members) = (temp_dir(), members(3));
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let request_timeout = Duration::from_secs(2);
        nodes.push(start(NodeConfig { request_timeout, ..config(id, &members, dir.path()) }).await);
    }
    wait_for_async("a leader", async || nodes[0].propose("x").await.is_ok()).await;
    let leading = leader(&nodes).await;
    for member in (0..3).filter(|member| *member != leading) {
        nodes[member].shutdown().await;
    }
    // The leader appends the first write before it notices the lost quorum, unless the shutdowns
    // took so long that it has already stepped down.
    let first = nodes[leading].propose("y").await.unwrap_err();
    let has_stepped_down = nodes[leading].status().leader.is_none();
    assert!(first.may_have_been_applied() || has_stepped_down, "{first}");
    wait_for_async("the leader is lost", async || nodes[leading].status().leader.is_none()).await;
    let (write, read) = tokio::join!(nodes[leading].propose("z"), nodes[leading].read(|_| ()));
    assert_eq!(write, Err(WriteError::NotTaken));
    assert!(read.is_err());
    assert!(items(&nodes[leading]).await.len() == 1);
}

#[tokio::test]
async fn who_has_lost_its_disk_elects_nobody_that_lacks_what_it_had() {
    let (dir, members) = (temp_dir(), members(3));
    let node = |id| {
        let request_timeout = Duration::from_secs(3);
        start(NodeConfig { request_timeout, ..config(id, &members, dir.path()) })
    };
    let mut nodes = vec![node(1).await, node(2).await, node(3).await];
    for node in &nodes {
        wait_for_async("the node serves reads", async || node.read(|_| ()).await.is_ok()).await;
    }
    nodes[0].propose("x").await.unwrap();
    nodes[2].shutdown().await;
    wait_for_async("two nodes commit", async || nodes[0].propose("y").await.is_ok()).await;
    nodes[0].shutdown().await;
    nodes[1].shutdown().await;
    fs::remove_dir_all(dir.path().join("node-2")).unwrap();
    (nodes[1], nodes[2]) = (node(2).await, node(3).await);
    assert_eq!(nodes[2].propose("z").await, Err(WriteError::NotTaken));
    nodes[0] = node(1).await;
    for node in &nodes {
        wait_for_async("the node serves reads", async || node.read(|_| ()).await.is_ok()).await;
        assert!(items(node).await.contains(&Bytes::from("y")));
    }
}
