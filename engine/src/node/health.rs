//! Collects the health reports of all shards of a cluster, from a thread that may block.

use std::time::{Duration, Instant};

use raft_core::NodeId;

use super::client::Client;
use crate::api::cut::{CutRequest, address};
use crate::api::health::wire::ShardHealth;
use crate::api::health::{ClusterHealth, HealthReports};

impl Client {
    /// Asks every connected node about its replicas, and returns the groups that have no leader or
    /// have a faulty member. Blocks for one round trip, or for `timeout` if a node does not reply;
    /// twice that if nodes have different shard counts. Do not call it on a shard's thread.
    ///
    /// Each call visits every replica of the cluster once. It wakes no quiesced group. Elections
    /// and bursts of writes cause brief faults, so act only on those that last.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// fn print_faults(client: &engine::Client) {
    ///     for group in client.health(Duration::from_secs(1)).groups {
    ///         for (node, fault) in &group.voter_faults {
    ///             println!("group {}: the replica on node {node} is {fault}", group.group);
    ///         }
    ///     }
    /// }
    /// ```
    #[must_use]
    pub fn health(&self, timeout: Duration) -> ClusterHealth {
        let (view, mut reports) = (self.view(), HealthReports::default());
        let own_count = view.shards().len();
        let nodes = view.nodes();
        let nodes = nodes.iter().map(|node| node.id).filter(|node| view.is_connected(*node));
        self.collect_health(nodes.map(|node| (node, own_count)), timeout, &mut reports);
        let counts = reports.shards.iter().filter_map(|(node, shards)| {
            Some((*node, shards.values().next()?.shards)).filter(|(_, count)| *count != own_count)
        });
        self.collect_health(Vec::from_iter(counts).into_iter(), timeout, &mut reports);
        let conditions = view.conditions().into_iter();
        let stalled = conditions.filter(|it| it.impairment == Some(net::Impairment::StalledDisk));
        reports.stalled_disks = stalled.map(|condition| condition.node).collect();
        reports.assess(view)
    }

    /// Asks each shard of these nodes, given with their shard counts.
    fn collect_health(
        &self,
        nodes: impl Iterator<Item = (NodeId, usize)>,
        timeout: Duration,
        reports: &mut HealthReports,
    ) {
        let ask = |(node, count)| {
            let request = CutRequest::Health.encode(node);
            (0..count).map(move |shard| (node, self.read(address(shard, count), request.clone())))
        };
        let started = Instant::now();
        for (node, pending) in Vec::from_iter(nodes.flat_map(ask)) {
            let left = timeout.saturating_sub(started.elapsed());
            if let Some(Ok(reply)) = pending.wait_timeout(left) {
                let report = ShardHealth::decode(&reply).map(|report| (report.shard, report));
                reports.shards.entry(node).or_default().extend(report);
            }
        }
    }
}
