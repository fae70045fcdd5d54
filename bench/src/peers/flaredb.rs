//! FlareDB: three nodes in one process, as `flaredb dev` runs them, or one process per node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::{Cluster, FlaredbMode, reply_contains};
use crate::error::BenchError;
use crate::load::{Connection, Protocol, Reply, Routing, SLOTS, Target, call};
use crate::network::Network;
use crate::process::Server;

const AUTOPILOT_TIMEOUT: Duration = Duration::from_secs(60);

/// A group, as a node describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    /// Its slots, both ends included.
    pub(crate) slots: (usize, usize),
    /// The leader's node ID, which is its index plus 1, or 0 if none is known.
    pub(crate) leader: usize,
    /// Keys in the node's replica.
    pub(crate) keys: u64,
}

pub(super) fn start(cluster: &mut Cluster) -> Result<Target, BenchError> {
    let nodes = cluster.setup.nodes;
    match &cluster.setup.flaredb {
        FlaredbMode::Dev(arguments) => {
            cluster.network = Network::for_dev(nodes)?;
            let (mut command, port) = (cluster.command()?, cluster.client(0).port());
            command.args(["dev", "--nodes", &nodes.to_string(), "--port", &port.to_string()]);
            command.arg("--data").arg(cluster.data_dir(0)).args(arguments);
            cluster.spawn(0, &mut command)?;
        }
        FlaredbMode::Processes(_) => (0..nodes).try_for_each(|node| cluster.start_node(node))?,
    }
    cluster.wait_for_all(is_ready)?;
    // A suite chooses the groups and their replicas, and they must stay so while it measures.
    cluster.admin("autopilot off", AUTOPILOT_TIMEOUT)?;
    // A slot can be without a leader again, while the leaders spread over the nodes.
    let first = cluster.client(0);
    loop {
        match target(first) {
            Ok(target) => return Ok(target),
            Err(_) => cluster.servers[0].wait_until(|| target(first).is_ok())?,
        }
    }
}

impl Cluster {
    /// Starts a FlareDB node with any data that it has, and does not wait for it.
    pub(crate) fn start_node(&mut self, node: usize) -> Result<(), BenchError> {
        let (mut text, addresses) = ("pin = false\n".to_owned(), self.network.nodes()[node]);
        if node >= self.setup.nodes {
            text += "join = true\n";
        }
        if self.setup.has_standalone {
            text += &format!("standalone = \"{}\"\n", addresses.standalone);
        }
        if self.setup.has_metrics {
            text += &format!("http = \"{}\"\n", addresses.http);
        }
        if let FlaredbMode::Processes(settings) = &self.setup.flaredb {
            text += settings;
        }
        self.spawn_configured(node, &text)
    }

    /// Runs `flaredb admin` against the first node, with the space-separated arguments of `line`.
    pub(crate) fn admin(&self, line: &str, timeout: Duration) -> Result<(), BenchError> {
        let mut command = self.command()?;
        command.args(["admin", "--at", &self.client(0).to_string()]);
        command.args(["--timeout", &format!("{}s", timeout.as_secs())]).args(line.split(' '));
        let log = self.scratch.path().join(format!("admin-{}.log", line.replace(' ', "-")));
        let mut process = Server::start("flaredb", &mut command, log)?;
        process.wait_for_success(&format!("`flaredb admin {line}`"), timeout)
    }

    /// Returns the groups of a FlareDB node by ID, or `None` if it does not reply.
    pub(crate) fn groups(&self, node: usize) -> Option<BTreeMap<u64, Group>> {
        Some(self.info(node)?.lines().filter_map(group).collect())
    }

    /// Returns a numeric field of a node's `INFO`.
    pub(crate) fn info_number(&self, node: usize, name: &str) -> Option<u64> {
        let text = self.info(node)?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        value.trim().parse().ok()
    }

    fn info(&self, node: usize) -> Option<String> {
        call(self.client(node), "INFO").ok()?.text()
    }
}

/// Parses an `INFO` line such as `group3:slots=0-99,leader=2,core=0,keys=7`.
fn group(line: &str) -> Option<(u64, Group)> {
    let (name, value) = line.trim().split_once(':')?;
    let number = name.strip_prefix("group")?.parse().ok()?;
    let field = |wanted: &str| {
        let mut pairs = value.split(',').filter_map(|pair| pair.split_once('='));
        pairs.find(|(name, _)| *name == wanted).map(|(_, value)| value)
    };
    let (first, last) = field("slots")?.split_once('-')?;
    let slots = (first.parse().ok()?, last.parse().ok()?);
    let (leader, keys) = (field("leader")?.parse().ok()?, field("keys")?.parse().ok()?);
    Some((number, Group { slots, leader, keys }))
}

/// Returns the slots and handoffs of a group. A failed handoff is an error.
pub(crate) fn ownership(control: &mut Connection, group: u64) -> Result<Value, BenchError> {
    let ownership: Value = control.query(&format!("FLARE.ADMIN OWNERSHIP {group}"))?;
    match ownership["failure"].as_str() {
        Some(failure) => Err(BenchError::Reply(format!("the handoff failed: {failure}"))),
        None => Ok(ownership),
    }
}

/// Returns whether every slot has a reachable leader.
pub(crate) fn is_ready(address: SocketAddr) -> bool {
    reply_contains(address, "CLUSTER INFO", "cluster_state:ok")
}

/// Returns the leaders of all slots, or an error if a slot has none.
pub(crate) fn target(address: SocketAddr) -> Result<Target, BenchError> {
    let reply = call(address, "CLUSTER SLOTS")?;
    let (endpoints, leaders) =
        leaders(&reply).ok_or_else(|| BenchError::Reply(format!("CLUSTER SLOTS: {reply:?}")))?;
    Ok(Target { endpoints, routing: Routing::Slots(Arc::new(leaders)), protocol: Protocol::Resp })
}

/// Returns the leaders' addresses and each slot's index into them, or `None` if a slot has no
/// leader.
fn leaders(reply: &Reply) -> Option<(Vec<SocketAddr>, Vec<u8>)> {
    let Reply::List(ranges) = reply else {
        return None;
    };
    let mut endpoints: Vec<SocketAddr> = Vec::new();
    let mut leaders = vec![u8::MAX; SLOTS];
    for range in ranges {
        let Reply::List(parts) = range else {
            return None;
        };
        let [Reply::Integer(from), Reply::Integer(to), Reply::List(node), ..] = &parts[..] else {
            return None;
        };
        let [ip, Reply::Integer(port), ..] = &node[..] else {
            return None;
        };
        let ip: std::net::IpAddr = ip.text()?.parse().ok()?;
        let address = SocketAddr::from((ip, u16::try_from(*port).ok()?));
        let place = endpoints.iter().position(|e| *e == address);
        let place = place.unwrap_or_else(|| {
            endpoints.push(address);
            endpoints.len() - 1
        });
        let slots = leaders.get_mut(usize::try_from(*from).ok()?..=usize::try_from(*to).ok()?)?;
        slots.fill(u8::try_from(place).ok()?);
    }
    let complete = !leaders.contains(&u8::MAX);
    complete.then_some((endpoints, leaders))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_read_from_its_line() {
        let read = group("group3:slots=0-99,leader=2,core=0,keys=7\r");
        assert_eq!(read, Some((3, Group { slots: (0, 99), leader: 2, keys: 7 })));
        assert_eq!(group("groups:16"), None);
        assert_eq!(group("groups_led:5"), None);
    }

    fn range(from: i64, to: i64, port: i64) -> Reply {
        let node = vec![Reply::Text(b"127.0.0.1".to_vec()), Reply::Integer(port)];
        Reply::List(vec![Reply::Integer(from), Reply::Integer(to), Reply::List(node)])
    }

    #[test]
    fn slots_lead_to_nodes() {
        let reply = Reply::List(vec![range(0, 99, 1), range(100, 199, 2), range(200, 16_383, 1)]);
        let (endpoints, leaders) = leaders(&reply).unwrap();
        assert_eq!(endpoints.len(), 2);
        assert_eq!((leaders[99], leaders[100], leaders[16_383]), (0, 1, 0));
    }

    #[test]
    fn a_slot_without_a_leader_is_refused() {
        assert!(leaders(&Reply::List(vec![range(0, 16_382, 1)])).is_none());
    }
}
