//! The conditions under which a cluster survives the loss of a data directory.

use std::fs;

use engine::GroupReport;
use test_support::wait::wait_for;

use super::cluster::Cluster;

/// Waits until both peers have stored the current incarnation of `node`.
pub(crate) fn wait_until_witnessed(cluster: &Cluster, node: usize) {
    let identity = fs::read_to_string(cluster.data(node).join("NODE")).unwrap();
    let incarnation = identity.lines().find_map(|line| line.strip_prefix("incarnation ")).unwrap();
    wait_for("the peers store the incarnation", || {
        (1..=3).filter(|peer| *peer != node).all(|peer| {
            let stored = fs::read_to_string(cluster.data(peer).join("INCARNATIONS")).unwrap();
            stored.contains(&format!("peer {node} {incarnation}\n"))
        })
    });
}

/// Waits until every group has three running voters that hold all of its leader's entries.
pub(crate) fn wait_until_redundant(cluster: &Cluster) {
    wait_for("every group has three up-to-date replicas", || {
        let all: Vec<GroupReport> =
            (1..=3).flat_map(|node| cluster.replicas(node).unwrap()).collect();
        let is_complete = |leader: &&GroupReport| {
            let is_current = |r: &&GroupReport| r.group == leader.group && r.applied >= leader.last;
            let current = all.iter().filter(|r| !r.stopped).filter(is_current).count();
            leader.established && leader.conf.voters.len() == 3 && current == 3
        };
        all.iter().filter(is_complete).count() == cluster.layout.groups
    });
}
