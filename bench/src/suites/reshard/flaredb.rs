//! FlareDB: group 1 hands half of its slots to group 2.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::MOVING;
use super::measure::{REPLY_TIMEOUT, Stage, System, call};
use crate::error::BenchError;
use crate::load::Conversation;
use crate::nodes::{NODES, Nodes};

const SOURCE: u64 = 1;
const TARGET: u64 = 2;

pub(super) struct Flaredb {
    nodes: Nodes,
    /// The connection for control commands, which any node forwards to a group's leader.
    control: Conversation,
}

impl Flaredb {
    pub(super) fn new(nodes: Nodes) -> Result<Self, BenchError> {
        let control = Conversation::open(nodes.client(1), REPLY_TIMEOUT)?;
        Ok(Self { nodes, control })
    }

    fn admin_at(&self, node: usize, line: &str) -> Result<(), BenchError> {
        let mut connection = Conversation::open(self.nodes.client(node), REPLY_TIMEOUT)?;
        call(&mut connection, &format!("FLARE.ADMIN {line}")).map(drop)
    }

    fn ownership(&mut self, group: u64) -> Result<Value, BenchError> {
        let reply = call(&mut self.control, &format!("FLARE.ADMIN OWNERSHIP {group}"))?;
        let json = reply.text().and_then(|text| serde_json::from_str(&text).ok());
        json.ok_or_else(|| BenchError::Answer(format!("OWNERSHIP {group}: {reply:?}")))
    }

    /// Returns whether the target has a leader, and every replica of the source has all keys.
    fn is_prepared(&mut self) -> bool {
        let keys = |node| Some(self.nodes.groups(node)?.get(&SOURCE)?.keys);
        (2..=NODES).all(|node| keys(node) == keys(1)) && self.ownership(TARGET).is_ok()
    }
}

impl System for Flaredb {
    fn description(&self) -> String {
        "FlareDB: 3 nodes; a write is acknowledged once it is durable on 2 of 3 replicas".to_owned()
    }

    fn nodes(&self) -> Vec<SocketAddr> {
        (1..=NODES).map(|node| self.nodes.client(node)).collect()
    }

    fn prepare(&mut self) -> Result<(), BenchError> {
        for node in 1..=NODES {
            self.admin_at(node, &format!("CREATE {TARGET} 1 2 3"))?;
        }
        // With its leader on another node, the target redirects clients, as Valkey's does.
        let source = self.nodes.groups(1).and_then(|groups| groups.get(&SOURCE).copied());
        let leader = source.map_or(1, |group| group.leader) % NODES + 1;
        self.admin_at(leader, &format!("CAMPAIGN {TARGET}"))?;
        let started = Instant::now();
        while !self.is_prepared() {
            if started.elapsed() > REPLY_TIMEOUT {
                self.ownership(TARGET)?;
                return Err(BenchError::Answer("a replica lacks the loaded keys".to_owned()));
            }
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    fn start_move(&mut self) -> Result<(), BenchError> {
        let (first, last) = MOVING;
        let line = format!("FLARE.ADMIN HANDOFF {SOURCE} {first} {last} {TARGET}");
        call(&mut self.control, &line).map(drop)
    }

    fn stage(&mut self) -> Result<Stage, BenchError> {
        let source = self.ownership(SOURCE)?;
        if let Some(failure) = source["failure"].as_str() {
            return Err(BenchError::Answer(format!("the handoff failed: {failure}")));
        }
        if source["outgoing"]["released"] == false {
            return Ok(Stage::Copying);
        }
        let serves = !self.ownership(TARGET)?["partitions"][0].is_null();
        Ok(if serves { Stage::Moved } else { Stage::Switching })
    }

    fn target_keys(&mut self) -> Result<u64, BenchError> {
        Ok(self.ownership(TARGET)?["partitions"][0]["keys"].as_u64().unwrap_or_default())
    }
}
