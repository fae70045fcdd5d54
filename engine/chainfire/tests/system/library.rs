//! The same guards in `RaftNode`, and its requests that must time out.

use std::fs;
use std::time::Duration;

use chainfire::{Bytes, ChangeError, ChangeRefusal, Condition, NodeConfig, NodeId, WriteError};
use test_support::temp_dir;
use test_support::wait::wait_for_async;

use crate::support::{config, items, leader, members, start};

#[tokio::test]
async fn removal_that_would_lose_the_quorum_is_refused() {
    let (dir, members) = (temp_dir(), members(3));
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start(config(id, &members, dir.path())).await);
    }
    wait_for_async("all are healthy", async || {
        nodes.iter().all(|node| node.health().count(Condition::Healthy) == 3)
    })
    .await;
    let led = leader(&nodes).await;
    let [led, live, dead] = [0, 1, 2].map(|offset| &nodes[(led + offset) % 3]);
    dead.shutdown().await;
    let refused = Err(ChangeError::Refused(ChangeRefusal::Behind));
    assert_eq!(led.remove(live.status().node).await, refused);
    assert_eq!(live.remove(led.status().node).await, refused);
    assert_eq!(led.add_learner(live.status().node).await, refused, "a demotion");
    assert_eq!(led.health().voters[&dead.status().node], Condition::Unreachable);
    live.remove(dead.status().node).await.unwrap();
    led.remove(live.status().node).await.unwrap();
    led.propose("alone").await.unwrap();
}

#[tokio::test]
async fn small_segments_never_stop_a_follower() {
    let (dir, members) = (temp_dir(), members(3));
    let sized = |id, segment_bytes| {
        let command_bytes_max = 1 << 20;
        start(NodeConfig { segment_bytes, command_bytes_max, ..config(id, &members, dir.path()) })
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
    wait_for_async("a leader", || async { nodes[0].propose("x").await.is_ok() }).await;
    let led = leader(&nodes).await;
    for place in (0..3).filter(|place| *place != led) {
        nodes[place].shutdown().await;
    }
    // The first is in the log of a leader that does not know yet; then nobody leads. If the others
    // took long to end, nobody does already.
    let first = nodes[led].propose("y").await.unwrap_err();
    let knows = nodes[led].status().leader.is_none();
    assert!(first.may_have_been_applied() || knows, "{first}");
    wait_for_async("nobody leads", || async { nodes[led].status().leader.is_none() }).await;
    let (write, read) = tokio::join!(nodes[led].propose("z"), nodes[led].read(|_| ()));
    assert_eq!(write, Err(WriteError::NotTaken));
    assert!(read.is_err());
    assert!(items(&nodes[led]).await.len() == 1);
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
        wait_for_async("each has everything", || async { node.read(|_| ()).await.is_ok() }).await;
    }
    nodes[0].propose("x").await.unwrap();
    nodes[2].shutdown().await;
    wait_for_async("two go on", || async { nodes[0].propose("y").await.is_ok() }).await;
    nodes[0].shutdown().await;
    nodes[1].shutdown().await;
    fs::remove_dir_all(dir.path().join("node-2")).unwrap();
    (nodes[1], nodes[2]) = (node(2).await, node(3).await);
    assert_eq!(nodes[2].propose("z").await, Err(WriteError::NotTaken));
    nodes[0] = node(1).await;
    for node in &nodes {
        wait_for_async("all are there", || async { node.read(|_| ()).await.is_ok() }).await;
        assert!(items(node).await.contains(&Bytes::from("y")));
    }
}
