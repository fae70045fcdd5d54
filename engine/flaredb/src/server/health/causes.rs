//! Names the cause of a refusal, from what this node knows. The first word of the error, which
//! tells clients that nothing was applied, does not depend on it.

use engine::{BusyCause, GroupId, NodeId, NodeView};

use super::named;

/// The text of the error for a group without a leader. `group` is 0 if it is not known.
pub(crate) fn no_leader(view: &NodeView, group: GroupId) -> String {
    let (unreachable, has_quorum) = unreachable_voters(view, group);
    let mut text = "CLUSTERDOWN Hash slot not served: ".to_owned();
    text += &match has_quorum {
        true => "its group has no leader at the moment".to_owned(),
        false => format!("group {} has no quorum", group.number()),
    };
    if !unreachable.is_empty() {
        text += &format!("; {} unreachable", named("node", unreachable));
    }
    if is_disk_full(view) {
        text += &format!("; disk full on node {}", view.node());
    }
    text
}

/// The `reason` of an `OVERLOADED` error.
pub(crate) fn overload(view: &NodeView, group: GroupId, cause: Option<BusyCause>) -> &'static str {
    match cause {
        Some(BusyCause::DiskFull) => "disk_full",
        Some(BusyCause::WalBacklog) => "wal_backlog",
        Some(BusyCause::Replication) => "replication",
        // Requests pile up while they cannot complete.
        _ if is_disk_full(view) => "disk_full",
        _ if view.leader(group).is_none() && !unreachable_voters(view, group).1 => "no_quorum",
        _ => "requests",
    }
}

/// Returns the voters that are not connected, and whether the others are a majority. For an unknown
/// group, returns all nodes that are not connected, and true.
fn unreachable_voters(view: &NodeView, group: GroupId) -> (Vec<NodeId>, bool) {
    let voters = view.with_group(group, |spec| spec.replicas.clone());
    let count = voters.as_ref().map(Vec::len);
    let mut nodes = voters.unwrap_or_else(|| view.nodes().iter().map(|node| node.id).collect());
    nodes.retain(|node| !view.is_connected(*node));
    nodes.sort_unstable();
    let has_quorum = count.is_none_or(|count| 2 * nodes.len() < count);
    (nodes, has_quorum)
}

fn is_disk_full(view: &NodeView) -> bool {
    view.shards().iter().any(|shard| shard.disk_full.read() > 0)
}
