//! Slow commands and reads in `RaftNode`.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::thread::sleep;
use std::time::Duration;

use chainfire::{Bytes, Condition, LogId, NodeConfig, RaftNode, StateMachine};
use test_support::temp_dir;
use test_support::wait::wait_for_async;

use crate::support::{config, leader, members, start_all};

/// Longer than any election timeout of [`Slow`] nodes.
const STALL: Duration = Duration::from_millis(2500);

/// Stalls on the command `slow`.
struct Slow;

impl StateMachine for Slow {
    type Reply = ();

    fn apply(&mut self, _: LogId, command: &Bytes) {
        if command == "slow" {
            sleep(STALL);
        }
    }
}

#[tokio::test]
async fn slow_commands_and_reads_cause_no_election() {
    let (dir, members) = (temp_dir(), members(3));
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let config = NodeConfig { election_timeout_ticks: 100, ..config(id, &members, dir.path()) };
        nodes.push(RaftNode::start(config, || Slow).await.unwrap());
    }
    let terms = async || {
        let mut terms = Vec::new();
        for node in &nodes {
            node.propose("quick").await.unwrap();
            terms.push(node.status().term);
        }
        terms
    };
    let before = terms().await;
    let leader = nodes[0].status().leader.unwrap().0 as usize - 1;
    nodes[leader].propose("slow").await.unwrap();
    assert_eq!(terms().await, before, "after a command that stalls every node");
    nodes[leader].local(|_| sleep(STALL)).await.unwrap();
    assert_eq!(terms().await, before, "after a read that stalls the leader");
    let [one, other] = [1, 2].map(|offset| nodes[(leader + offset) % 3].local(|_| sleep(STALL)));
    assert!(matches!(tokio::join!(one, other), (Ok(()), Ok(()))));
    assert_eq!(terms().await, before, "after reads that stall both followers");
}

#[tokio::test]
async fn a_hung_leader_is_replaced() {
    let (dir, members) = (temp_dir(), members(3));
    let mut nodes = start_all(&members, dir.path()).await;
    // A node that started after the first election votes only once it has caught up.
    let may_vote = |node: &RaftNode<_>| node.health().condition == Condition::Healthy;
    wait_for_async("every node may vote", async || nodes.iter().all(may_vote)).await;
    let hung = nodes.remove(leader(&nodes).await);
    let (id, (release, released)) = (hung.status().node, mpsc::channel::<()>());
    let read = tokio::spawn(async move { hung.local(move |_| released.recv()).await });
    wait_for_async("another node leads", async || {
        nodes[0].status().leader.is_some_and(|it| it != id)
    })
    .await;
    assert_eq!(nodes[0].propose("served").await, Ok(1));
    release.send(()).unwrap();
    assert_eq!(read.await.unwrap(), Ok(Ok(())));
}

/// Applies commands slowly while its flag is set.
struct Throttled(Arc<AtomicBool>);

impl StateMachine for Throttled {
    type Reply = ();

    fn apply(&mut self, _: LogId, _: &Bytes) {
        if self.0.load(Relaxed) {
            sleep(Duration::from_millis(30));
        }
    }
}

#[tokio::test]
async fn a_replaying_leader_transfers_to_a_member_that_has_caught_up() {
    let (dir, members) = (temp_dir(), members(3));
    let is_slow = Arc::new(AtomicBool::new(false));
    let start_throttled = async || {
        let mut nodes = Vec::new();
        // Only node 1 times out.
        for (id, timeout, flag) in
            [(3, 6000, Arc::default()), (2, 6000, Arc::default()), (1, 100, Arc::clone(&is_slow))]
        {
            let mut config = config(id, &members, dir.path());
            (config.election_timeout_ticks, config.snapshot_log_bytes) = (timeout, u64::MAX);
            nodes.push(RaftNode::start(config, move || Throttled(flag.clone())).await.unwrap());
        }
        nodes
    };
    let (nodes, command) = (start_throttled().await, Bytes::from(vec![0; 150 << 10]));
    for _ in 0..500 {
        nodes[2].propose(command.clone()).await.unwrap();
    }
    for node in nodes {
        node.shutdown().await;
    }
    is_slow.store(true, Relaxed);
    let nodes = start_throttled().await;
    wait_for_async("another node leads", async || {
        nodes[0].status().leader.is_some_and(|it| it.0 != 1)
    })
    .await;
    is_slow.store(false, Relaxed);
    nodes[0].propose("served").await.unwrap();
}
