//! A thread that logs lasting losses of peers, quorum, redundancy, disk space and memory.
//!
//! It collects health reports only after a sign of trouble, and until the cluster is healthy again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::{Client, ClusterHealth, GroupHealth, NodeCondition, NodeId, NodeView};

use super::{collect, named};
use crate::server::periodic::Periodic;
use crate::state::Server;
use crate::state::memory::{MemoryBudget, MemoryState};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The minimum interval between different warnings.
const CHANGE_AFTER: Duration = Duration::from_secs(5);
/// The interval between identical warnings.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// A collection asks every shard of the cluster. While trouble lasts without a new sign, a node
/// asks about this many per check, but collects at least every 15 checks.
const SHARDS_PER_CHECK: usize = 128;

/// `checks` have passed since the last new sign. The first ones suffice to log a warning.
fn is_collection_due(checks: usize, shards: usize) -> bool {
    checks < 5 || checks.is_multiple_of(shards.div_ceil(SHARDS_PER_CHECK).clamp(1, 15))
}

/// Starts the thread.
pub(crate) fn start(client: Client, server: Arc<Server>) -> std::io::Result<Periodic> {
    let (mut warnings, mut signs) = (Warnings::default(), 0);
    let (mut memory_warnings, mut cgroup_warnings) = (Warnings::default(), Warnings::default());
    let (mut troubled, mut checks) = (Default::default(), 0);
    Periodic::start("health", CHECK_INTERVAL, move || {
        let view = client.view();
        match memory_warnings.update(describe_memory(&server, view), Instant::now()) {
            Some("") => tracing::info!("memory is within its limit again"),
            Some(text) => {
                tracing::warn!("{text}; delete keys, raise memory_bytes_max or add nodes")
            }
            None => {}
        }
        match cgroup_warnings.update(describe_cgroup(view), Instant::now()) {
            Some("") => tracing::info!("memory is within the cgroup's limit again"),
            Some(text) => tracing::warn!(
                "{text}; delete keys, raise the cgroup's limit, at which the kernel kills the \
                 node, or add nodes"
            ),
            None => {}
        }
        let (unreachable, impaired) = (unreachable_nodes(view), describe_conditions(view));
        let count = count_signs(view);
        let has_changed = std::mem::replace(&mut signs, count) != count;
        let is_quiet = !has_changed && unreachable.is_empty() && impaired.is_empty();
        let before = std::mem::replace(&mut troubled, (unreachable.clone(), impaired.len()));
        checks = if has_changed || troubled != before { 0 } else { checks + 1 };
        let shards = view.node_count() * view.shards().len();
        if is_quiet && warnings.current.is_empty() || !is_collection_due(checks, shards) {
            return;
        }
        match warnings.update(describe(impaired, &unreachable, &collect(&client)), Instant::now()) {
            Some("") => tracing::info!("all peers are reachable and all groups are healthy again"),
            Some(text) => tracing::warn!("cluster degraded: {text}; see `flaredb status`"),
            None => {}
        }
    })
}

/// Returns an empty text if all is well.
fn describe_memory(server: &Server, view: &NodeView) -> String {
    let (full, mut parts) = (server.full_nodes(view), Vec::new());
    if !full.is_empty() {
        let nodes = named("node", full);
        parts.push(format!("{} on {nodes}, so writes fail with OOM", MemoryState::Full));
    }
    if !server.is_memory_full() && server.data_budget().is_some_and(MemoryBudget::is_nearly_spent) {
        parts.push(format!("{} on node {}", MemoryState::NearlyFull, view.node()));
    }
    parts.join("; ")
}

/// Returns an empty text unless the process is close to the limit of its cgroup.
fn describe_cgroup(view: &NodeView) -> String {
    let budget = MemoryBudget::of_cgroup().filter(|budget| budget.is_nearly_spent());
    budget
        .map(|_| format!("{} on node {}", MemoryState::NearlyFull, view.node()))
        .unwrap_or_default()
}

fn describe_conditions(view: &NodeView) -> Vec<String> {
    let describe = |NodeCondition { node, impairment, is_relayed, .. }| {
        let impaired = impairment.map(|cause| format!("{cause} on node {node}"));
        impaired.or_else(|| is_relayed.then(|| format!("node {node} reached only through a relay")))
    };
    view.conditions().into_iter().filter_map(describe).collect()
}

fn unreachable_nodes(view: &NodeView) -> Vec<NodeId> {
    view.nodes().iter().map(|node| node.id).filter(|node| !view.is_connected(*node)).collect()
}

/// Sums the counters that grow when a peer reconnects, a replica stops, a snapshot fails or writes
/// are refused.
fn count_signs(view: &NodeView) -> u64 {
    let count = |shard: &Arc<engine::ShardMetrics>| {
        let reconnections: u64 =
            shard.peers.all().iter().map(|(_, peer)| peer.connects.read()).sum();
        let refusals = shard.wal_refused.read() + shard.requests_refused.read();
        let snapshots = shard.each().find(|(name, _)| *name == "snapshot_failures");
        let failures = shard.groups_faulted.read() + shard.failed.read();
        reconnections + refusals + failures + snapshots.map_or(0, |(_, count)| count)
    };
    view.shards().iter().map(count).sum()
}

/// Returns an empty text if all is well.
fn describe(mut parts: Vec<String>, unreachable: &[NodeId], health: &ClusterHealth) -> String {
    if !unreachable.is_empty() {
        parts.push(format!("{} unreachable", named("node", unreachable)));
    }
    if !health.full_disks.is_empty() {
        parts.push(format!("disk full on {}", named("node", &health.full_disks)));
    }
    let state = |group: &GroupHealth| match group {
        GroupHealth { has_quorum: false, .. } => "without quorum",
        GroupHealth { leader: None, .. } => "without a leader",
        GroupHealth { voter_faults, .. } if !voter_faults.is_empty() => "under-replicated",
        _ => "",
    };
    for wanted in ["without quorum", "without a leader", "under-replicated"] {
        let groups = health.groups.iter().filter(|group| state(group) == wanted);
        let numbers: Vec<_> = groups.map(|group| group.group.number()).collect();
        if !numbers.is_empty() {
            parts.push(format!("{} {wanted}", named("group", numbers)));
        }
    }
    let faults = health.groups.iter().flat_map(|group| &group.voter_faults);
    let others =
        faults.filter(|(node, _)| !unreachable.contains(node) && !health.full_disks.contains(node));
    let others: BTreeSet<_> = others.collect();
    let lines = others.iter().map(|(node, fault)| format!("replicas on node {node} {fault}"));
    parts.extend(lines.take(super::NAMED_MAX));
    parts.join("; ")
}

/// Limits the rate of warnings.
#[derive(Debug, Default)]
struct Warnings {
    /// The description at the last check.
    current: String,
    logged: Option<(String, Instant)>,
}

impl Warnings {
    /// Returns the description if it is to be logged. A problem must be seen by two checks in a
    /// row, which an election does not outlast. An empty text follows a warning once.
    fn update(&mut self, description: String, now: Instant) -> Option<&str> {
        let before = std::mem::replace(&mut self.current, description);
        if self.current.is_empty() {
            return self.logged.take().map(|_| "");
        }
        let is_due = self.logged.as_ref().is_none_or(|(text, at)| {
            now >= *at + if *text == self.current { REPEAT_AFTER } else { CHANGE_AFTER }
        });
        if before.is_empty() || !is_due {
            return None;
        }
        self.logged = Some((self.current.clone(), now));
        Some(&self.current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_problems_are_logged_at_a_limited_rate() {
        let (mut warnings, start) = (Warnings::default(), Instant::now());
        for (second, description, logged) in [
            (0, "election", None),
            (2, "", None),
            (4, "a", None),
            (6, "a", Some("a")),
            (8, "b", None),
            (12, "b", Some("b")),
            (70, "b", None),
            (72, "b", Some("b")),
            (74, "", Some("")),
            (76, "", None),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(warnings.update(description.into(), now), logged, "at {second} s");
        }
    }

    #[test]
    fn only_a_large_cluster_collects_less_often_during_an_outage() {
        let in_ten_minutes = |shards| (0..300).filter(|it| is_collection_due(*it, shards)).count();
        assert_eq!([3, 128, 576, 6400].map(in_ten_minutes), [300, 300, 64, 24]);
    }
}
