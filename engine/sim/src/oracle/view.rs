//! Checks a node's view of its groups against its replicas.

use engine::{GroupSpec, NodeView};
use raft_core::{ConfState, GroupId};

use super::CheckResult;

/// The view must list the group of every running replica, and the exact voters if the node is one.
/// A leader's announcement may be newer than the configuration of a non-voter.
pub(crate) fn is_listed(view: &NodeView, group: GroupId, conf: &ConfState) -> CheckResult {
    let (node, voters) = (view.node(), &conf.voters);
    let fits = |listed: &GroupSpec| {
        let has_voters = listed.replicas.len() == voters.len()
            && voters.iter().all(|voter| listed.replicas.contains(voter));
        listed.id > group || listed.id == group && (has_voters || !voters.contains(&node))
    };
    if voters.is_empty() || view.with_group(group, fits) == Some(true) {
        return Ok(());
    }
    Err(format!(
        "View Lists Replicas: node {node} runs group {group} with voters {voters:?}, but its view \
         has {:?}",
        view.with_group(group, GroupSpec::clone)
    ))
}
