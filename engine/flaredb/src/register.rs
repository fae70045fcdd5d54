//! The home group, which holds the autopilot's register, and a node's link to it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};

pub(crate) use autopilot::register::{HeartbeatReply, Register};
use engine::{GroupId, NodeId, NodeView};

/// The group that holds the register, unless it was destroyed.
pub(crate) const FIRST_HOME: GroupId = GroupId(1);
/// The group without slots that `autopilot on` then creates. A new group 1 would claim the initial
/// slots of that number. This one is above every initial group, and splits skip it. It is no higher
/// because a shard's table of replicas is indexed by number.
pub(crate) const SECOND_HOME: GroupId = GroupId(20_000);

/// Whether a group has one of the two numbers that may hold the register.
pub(crate) fn may_be_home(group: GroupId) -> bool {
    [FIRST_HOME.number(), SECOND_HOME.number()].contains(&group.number())
}

/// Returns the group that holds the register, with its generation, if this node knows one.
pub(crate) fn home(view: &NodeView) -> Option<GroupId> {
    let [first, second] = [FIRST_HOME, SECOND_HOME].map(|id| view.with_group(id, |spec| spec.id));
    // Group 1 may have been created again after the second home took over.
    first.filter(|id| id.generation() == 0).or(second).or(first)
}

/// Returns the voters of a new [`SECOND_HOME`]: `voters`, with the lowest replaced by the lowest of
/// all `nodes`. Create the replicas in ascending order, and stop at a refusal. That node accepts
/// only one set of voters, so it decides between concurrent attempts.
pub(crate) fn second_home_voters(
    mut voters: BTreeSet<NodeId>,
    nodes: impl IntoIterator<Item = NodeId>,
) -> BTreeSet<NodeId> {
    let lowest = nodes.into_iter().chain(voters.pop_first()).min();
    voters.extend(lowest);
    voters
}

/// Connects a node's replica of the home group with its autopilot thread. Not replicated.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    pub(crate) agent: autopilot::register::Exchange,
    /// The node's `zone` setting.
    pub(crate) zone: OnceLock<String>,
    /// The node's `replicas` setting, which is not capped at the nodes in its file.
    pub(crate) replicas: OnceLock<usize>,
    /// The nodes that have announced that they found the cluster with the autopilot on.
    pub(crate) founders: Mutex<BTreeSet<NodeId>>,
    /// Each state machine of the first and of the second home holds a clone.
    presence: [Arc<()>; 2],
}

impl Exchange {
    /// Whether this node has a replica of `home`.
    pub(crate) fn has_replica(&self, home: GroupId) -> bool {
        Arc::strong_count(self.presence(home)) > 1
    }

    /// Returns the token of which a state machine of `home` holds a clone while it exists.
    pub(crate) fn presence(&self, home: GroupId) -> &Arc<()> {
        &self.presence[usize::from(home.number() == SECOND_HOME.number())]
    }
}
