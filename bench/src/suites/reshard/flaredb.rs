//! FlareDB: group 1 hands half of its slots to group 2.

use std::net::SocketAddr;
use std::time::Duration;

use super::MOVING;
use super::measure::{REPLY_TIMEOUT, Stage, System};
use crate::error::BenchError;
use crate::load::Connection;
use crate::peers::Cluster;
use crate::peers::flaredb::ownership;
use crate::wait::poll;

const NODES: usize = 3;
const SOURCE: u64 = 1;
const TARGET: u64 = 2;

pub(super) struct Flaredb {
    cluster: Cluster,
    /// The connection for control commands, which any node forwards to a group's leader.
    control: Connection,
}

impl Flaredb {
    pub(super) fn new(cluster: Cluster) -> Result<Self, BenchError> {
        let control = Connection::open(cluster.client(0), REPLY_TIMEOUT)?;
        Ok(Self { cluster, control })
    }

    fn admin_at(&self, node: usize, line: &str) -> Result<(), BenchError> {
        let mut connection = Connection::open(self.cluster.client(node), REPLY_TIMEOUT)?;
        connection.call(&format!("FLARE.ADMIN {line}")).map(drop)
    }

    /// Returns whether the target has a leader, and every replica of the source has all keys.
    fn is_prepared(&mut self) -> bool {
        let keys = |node| Some(self.cluster.groups(node)?.get(&SOURCE)?.keys);
        (1..NODES).all(|node| keys(node) == keys(0)) && ownership(&mut self.control, TARGET).is_ok()
    }
}

impl System for Flaredb {
    fn description(&self) -> String {
        "FlareDB: 3 nodes; a write is acknowledged once it is durable on 2 of 3 replicas".to_owned()
    }

    fn nodes(&self) -> Vec<SocketAddr> {
        self.cluster.clients()
    }

    fn prepare(&mut self) -> Result<(), BenchError> {
        for node in 0..NODES {
            self.admin_at(node, &format!("CREATE {TARGET} 1 2 3"))?;
        }
        // With its leader on another node, the target redirects clients, as Valkey's does.
        let source = self.cluster.groups(0).and_then(|groups| groups.get(&SOURCE).copied());
        let leader = source.map_or(1, |group| group.leader) % NODES;
        self.admin_at(leader, &format!("CAMPAIGN {TARGET}"))?;
        let what = "the target's leader and the replication of the loaded keys";
        poll(what, Duration::from_millis(50), REPLY_TIMEOUT, || Ok(self.is_prepared()))
    }

    fn start_move(&mut self) -> Result<(), BenchError> {
        let (first, last) = MOVING;
        let line = format!("FLARE.ADMIN HANDOFF {SOURCE} {first} {last} {TARGET}");
        self.control.call(&line).map(drop)
    }

    fn stage(&mut self) -> Result<Stage, BenchError> {
        let source = ownership(&mut self.control, SOURCE)?;
        if source["outgoing"]["released"] == false {
            return Ok(Stage::Copying);
        }
        let serves = !ownership(&mut self.control, TARGET)?["partitions"][0].is_null();
        Ok(if serves { Stage::Moved } else { Stage::Switching })
    }

    fn target_keys(&mut self) -> Result<u64, BenchError> {
        Ok(ownership(&mut self.control, TARGET)?["partitions"][0]["keys"]
            .as_u64()
            .unwrap_or_default())
    }
}
