//! The same guards in `RaftNode`.

use chainfire::{ChangeError, ChangeRefusal, Condition, NodeConfig, NodeId};

use crate::support::{config, items, leader, members, start, until};

#[tokio::test]
async fn removal_that_would_lose_the_quorum_is_refused() {
    let (dir, members) = (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), members(3));
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start(config(id, &members, dir.path())).await);
    }
    until("all are healthy", async || {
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
    let (dir, members) = (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), members(3));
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
    let (dir, all) = (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), members(2));
    let first = start(config(1, &[(NodeId(1), all[&NodeId(1)])].into(), dir.path())).await;
    let join = || start(NodeConfig { join: true, ..config(2, &all, dir.path()) });
    first.set_peer_address(NodeId(2), all[&NodeId(2)]).await;
    first.add_learner(NodeId(2)).await.unwrap();
    let learner = join().await;
    learner.read(|_| ()).await.unwrap();
    learner.shutdown().await;
    assert_eq!(first.promote(NodeId(2)).await, Err(ChangeError::Refused(ChangeRefusal::Behind)));
    let learner = join().await;
    until("it is promoted", async || first.promote(NodeId(2)).await.is_ok()).await;
    assert_eq!(learner.propose("two voters").await, Ok(1));
}
