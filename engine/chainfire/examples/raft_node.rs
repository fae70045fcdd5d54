//! A replicated counter: three members in one process, each with its own directory and port.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use chainfire::{Bytes, LogId, NodeConfig, NodeId, RaftNode, StateMachine};

/// Sums the bytes of every command.
#[derive(Default)]
struct Counter(u64);

impl StateMachine for Counter {
    type Reply = u64;

    fn apply(&mut self, _: LogId, command: &Bytes) -> u64 {
        self.0 += command.iter().map(|byte| u64::from(*byte)).sum::<u64>();
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let address = |id: u64| SocketAddr::from(([127, 0, 0, 1], 7550 + id as u16));
    let members: BTreeMap<_, _> = (1..=3).map(|id| (NodeId(id), address(id))).collect();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let data = dir.path().join(format!("node-{id}"));
        let config = NodeConfig::new(NodeId(id), members.clone(), data);
        nodes.push(RaftNode::start(config, Counter::default).await?);
    }
    // Any member accepts proposals and reads; followers forward them to the leader.
    nodes[0].propose(vec![40]).await?;
    let sum = nodes[1].propose(vec![2]).await?;
    let seen = nodes[2].read(|counter| counter.0).await?;
    println!("node 2 committed a sum of {sum}; node 3 read {seen}");
    for node in &nodes {
        node.shutdown().await;
    }
    Ok(())
}
