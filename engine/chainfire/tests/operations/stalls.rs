//! Slow commands and reads in `RaftNode`.

use std::sync::mpsc;
use std::thread::sleep;
use std::time::Duration;

use chainfire::{Bytes, LogId, NodeConfig, RaftNode, StateMachine};

use crate::support::{config, leader, members, start, until};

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
    let (dir, members) = (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), members(3));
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
    let (dir, members) = (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), members(3));
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start(config(id, &members, dir.path())).await);
    }
    let hung = nodes.remove(leader(&nodes).await);
    let (id, (release, released)) = (hung.status().node, mpsc::channel::<()>());
    let read = tokio::spawn(async move { hung.local(move |_| released.recv()).await });
    until("another node leads", async || nodes[0].status().leader.is_some_and(|it| it != id)).await;
    assert_eq!(nodes[0].propose("served").await, Ok(1));
    release.send(()).unwrap();
    assert_eq!(read.await.unwrap(), Ok(Ok(())));
}
