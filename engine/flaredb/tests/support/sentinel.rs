//! A cluster with Sentinel ports and replica ports.

use std::net::SocketAddr;

use test_support::ports::addresses;
use test_support::resp::{Connection, connect};
use test_support::wait::wait_for;

use super::cluster::Cluster;

pub(crate) const MASTER_ADDR: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

/// Three nodes with all ports.
pub(crate) struct Nodes {
    pub(crate) cluster: Cluster,
    pub(crate) sentinels: Vec<SocketAddr>,
    pub(crate) replicas: Vec<SocketAddr>,
}

impl Nodes {
    pub(crate) fn start(name: &str) -> Self {
        let mut cluster = Cluster::prepare_small(name).with_standalone();
        let (sentinels, replicas) = (addresses(3), addresses(3));
        let settings = |(sentinel, replica)| {
            format!("sentinel = '{sentinel}'\nsentinel_replica = '{replica}'\n")
        };
        cluster.layout.settings = sentinels.iter().zip(&replicas).map(settings).collect();
        cluster.start_all();
        Self { cluster, sentinels, replicas }
    }

    /// Waits until these nodes have elected one of themselves, list the others as healthy replicas,
    /// and name the master on both of their ports. Returns that node.
    pub(crate) fn wait_for_master(&self, nodes: &[usize]) -> usize {
        let names = |node: usize, master: usize| {
            let expected = words(self.cluster.standalone_addr(master));
            let mut sentinel = connect(self.sentinels[node - 1]);
            let replicas = sentinel.run("SENTINEL REPLICAS mymaster").flattened();
            let description = sentinel.run("SENTINEL MASTER mymaster").flattened();
            sentinel.run(MASTER_ADDR).flattened() == expected
                && connect(self.cluster.standalone_addr(node)).run(MASTER_ADDR).flattened()
                    == expected
                && !description.contains("config-epoch 0")
                && replicas.matches("flags slave ").count() == nodes.len() - 1
        };
        wait_for("the nodes name one master", || {
            nodes.iter().copied().find(|master| nodes.iter().all(|node| names(*node, *master)))
        })
    }
}

pub(crate) fn words(addr: SocketAddr) -> String {
    format!("{} {}", addr.ip(), addr.port())
}

pub(crate) fn subscribe_to_all(addr: SocketAddr) -> Connection {
    let mut subscriber = connect(addr);
    subscriber.run_ok("PSUBSCRIBE *");
    subscriber
}

/// Returns the text of the next event on a channel. No message of an application may precede it.
pub(crate) fn next_event(subscriber: &mut Connection, channel: &str) -> String {
    loop {
        let event = subscriber.receive().unwrap().texts();
        assert_ne!(event[2], "news");
        if event[2] == channel {
            return event[3].clone();
        }
    }
}
