//! A cluster that a test drives event by event, to count the round trips of requests.

#![expect(clippy::unwrap_used, reason = "only tests call this module")]

use engine::{GroupId, ShardMetrics};
use flaredb::resp::reply::put_command;
use flaredb::slots::slot_of;

use super::connection::Peer;
use super::{ReshardEvent, STARTUP};
use crate::cluster::Cluster;
use crate::lifecycle::Lifecycle;
use crate::network::Network;
use crate::node::Node;
use crate::queue::Event;
use crate::rng::Rng;
use crate::{Fault, NANOS_PER_MS, Nanos, Scenario};

/// A FlareDB cluster without a workload or random faults. Its methods panic if an invariant is
/// violated.
///
/// It is public only for this crate's system tests, and may change in any release.
pub struct ManualCluster {
    cluster: Cluster,
    /// The counter from which [`Self::send`] derives keys. Resetting it repeats them.
    pub last_key: u64,
    /// The bytes that nodes have received from each other.
    pub peer_bytes: usize,
}

impl ManualCluster {
    /// The cores of each node.
    pub const CORES: usize = 4;

    /// Starts nodes that are a round trip of `rtt` apart, and waits for the first elections.
    pub fn start(nodes: usize, seed: u64, rtt: Nanos, mut scenario: Scenario) -> Self {
        let groups = (2 * nodes * Self::CORES) as u64;
        (scenario.transactions, scenario.scripts) = (true, true);
        let (mut cluster, mut rng) = (Cluster::new(seed, scenario), Rng::new(seed));
        let plan = &mut cluster.plan;
        (plan.nodes, plan.shards, plan.groups) = (nodes, Self::CORES, groups);
        plan.leases = scenario.options.leases;
        (plan.write_nanos, plan.snapshot_log_bytes, plan.segment_bytes) =
            (100_000, 1 << 30, 1 << 20);
        plan.faults.clear();
        let reshard = plan.reshard.as_mut().unwrap();
        reshard.has_clock_leap = false;
        (reshard.hop, reshard.requests_max, reshard.entry_bytes) = (50_000, 1024, 128 << 10);
        let node = |place| Node::new(place % nodes, place / nodes, &mut Rng::new(1));
        cluster.nodes = (0..nodes * Self::CORES).map(node).collect();
        cluster.lifecycle = Lifecycle::new(groups);
        cluster.network = Network::new(vec![Self::CORES; nodes], Rng::new(rng.next()));
        for node in 0..nodes {
            (0..nodes).for_each(|to| cluster.network.link(node, to).delay = rtt / 2);
            cluster.queue.push(0, Event::Start { node });
        }
        cluster.start_clocks();
        let mut manual = Self { cluster, last_key: 0, peer_bytes: 0 };
        while manual.now() < STARTUP {
            manual.step();
        }
        manual
    }

    /// Returns the virtual time.
    pub fn now(&self) -> Nanos {
        self.cluster.now
    }

    /// Handles one event. Returns the bytes for a client, with its connection.
    pub fn step(&mut self) -> Option<(u64, Vec<u8>)> {
        let (at, event) = self.cluster.queue.pop().unwrap();
        assert!(
            at < 100_000 * NANOS_PER_MS && self.cluster.failure.is_none(),
            "{:?}",
            self.cluster.failure
        );
        self.cluster.now = at;
        if let Event::Reshard(ReshardEvent::Output { connection, bytes }) = event {
            return Some((connection, bytes));
        }
        if let Event::Arrive { bytes, .. } = &event {
            self.peer_bytes += bytes.len();
        }
        self.cluster.handle_event(event);
        None
    }

    /// Opens a connection to the standalone port of node `client % nodes`.
    pub fn connect(&mut self, client: usize) -> u64 {
        // Odd peers use the standalone port.
        let peer = Peer::Transactions(2 * client + 1);
        self.cluster.connect(peer, client % self.cluster.plan.nodes).unwrap()
    }

    /// Sends a pipeline whose commands end with `;`. Each `?` becomes a new key, and each `%` one
    /// of 30 keys.
    pub fn send(&mut self, connection: u64, pipeline: &str) {
        let mut bytes = Vec::new();
        for command in pipeline.split_terminator(';') {
            let words = Vec::from_iter(command.split(' ').map(|word| {
                self.last_key += 1;
                let random = crate::hash(&self.last_key.to_le_bytes());
                word.replace('?', &random.to_string()).replace('%', &(random % 30).to_string())
            }));
            put_command(&mut bytes, &Vec::from_iter(words.iter().map(String::as_bytes)));
        }
        self.cluster.receive_input(connection, &bytes);
    }

    /// Closes the client's end. The server's stays open, as it does while it owes a reply.
    pub fn close_input(&mut self, connection: u64) {
        self.cluster.close_input(connection);
    }

    /// Closes both ends of a connection.
    pub fn disconnect(&mut self, connection: u64) {
        self.cluster.disconnect(connection);
    }

    /// Returns the group that owns a key.
    pub fn group_of(&self, key: &str) -> GroupId {
        self.cluster.reshard.ownership.borrow().last_owner(slot_of(key.as_bytes())).unwrap()
    }

    /// Returns whether the group's replicas are on exactly these nodes.
    pub fn has_replicas_on(&self, group: GroupId, nodes: &[usize]) -> bool {
        self.cluster.replicas_of(group) == nodes
    }

    /// Returns whether a node leads the group.
    pub fn leads(&self, node: usize, group: GroupId) -> bool {
        self.cluster.leads(node, group)
    }

    /// Sums a metric over all shards. All nodes must be running.
    pub fn total(&self, metric: impl Fn(&ShardMetrics) -> u64) -> u64 {
        let shards = self.cluster.nodes.iter();
        shards.map(|it| metric(&it.host.as_ref().unwrap().view.shards()[it.shard])).sum()
    }

    /// Returns the number of reads that were served under a lease.
    pub fn local_reads(&self) -> u64 {
        self.cluster.local_reads()
    }

    /// Kills a node, which restarts by itself.
    pub fn kill(&mut self, node: usize) {
        self.cluster.kill(node, false);
    }

    /// Cuts the link in one direction.
    pub fn cut(&mut self, from: usize, to: usize, duration: Nanos) {
        self.cluster.cut(from, to, duration);
    }

    /// Injects a network fault that affects `node`, or its link to `other`.
    pub fn disturb_network(&mut self, fault: Fault, node: usize, other: usize, duration: Nanos) {
        self.cluster.disturb_network(fault, node, other, duration);
    }

    /// Makes the link in one direction lose packets.
    pub fn set_loss(&mut self, from: usize, to: usize, per_mille: u64) {
        self.cluster.network.link(from, to).loss = per_mille;
    }

    /// Multiplies the duration of a node's WAL writes.
    pub fn slow_down_disk(&mut self, node: usize, factor: u64) {
        for place in self.cluster.plan.places(node) {
            self.cluster.nodes[place].disk_slowness = factor;
        }
    }
}
