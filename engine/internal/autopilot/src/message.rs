//! What a heartbeat carries: a node's report to the coordinator, and its orders in the reply.

use std::collections::BTreeMap;

use engine::placement::plan::Step;
use engine::{AdminOp, ConfChange, ConfStep, Index, NodeId, Op};
use serde::{Deserialize, Serialize};

/// The resources of a node, and what its replicas use.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Usage<K> {
    /// The node's failure domain.
    pub zone: Option<String>,
    /// The number of its cores.
    pub cores: u64,
    /// Zero for no limit.
    pub memory_limit: u64,
    /// The groups that the node leads, by number.
    pub groups: BTreeMap<u64, GroupUsage<K>>,
}

/// What one group uses, as its leader reports it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GroupUsage<K> {
    /// The size of its data.
    pub bytes: u64,
    /// Key lookups since the node started.
    pub lookups: u64,
    /// The keys that it owns.
    #[serde(rename = "slots")]
    pub keys: K,
    /// The group is giving keys away.
    pub is_sending: bool,
    /// The group is giving away, receiving or sweeping keys, or has retired.
    pub is_busy: bool,
}

/// Identifies a report: the run of its node, and that node's monotonic time.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// Differs between runs of the node.
    pub process: u64,
    /// When the report was made.
    pub at_ms: u64,
}

/// The state of one node. Its compact encoding fixes the fields and their order, at every level.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report<K, R = String> {
    /// Identifies this report.
    pub stamp: Stamp,
    /// The replies of all shards to [`AdminOp::Groups`].
    pub replicas: R,
    /// The resources of the node, and the groups that it leads.
    pub usage: Usage<K>,
    /// The ID that the number that the coordinator has probed would get on this node.
    pub next_id: Option<u64>,
}

/// The coordinator's orders for one node. A node that gets orders reports more often.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Orders<S> {
    /// The node's latest report when the orders were planned.
    pub(crate) basis: Stamp,
    /// Group IDs, each with a step.
    pub(crate) commands: Vec<(u64, Command<S>)>,
    /// A group number that a split is about to take.
    pub(crate) probe: Option<u64>,
}

/// One step for one group. Each is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command<S> {
    /// Creates an empty replica, which the leader fills.
    Join,
    /// Deletes a replica that is no longer a member.
    Drop {
        /// The index of the configuration that lacks it.
        epoch: u64,
    },
    /// Leaves a joint configuration.
    Leave,
    /// Transfers the leadership.
    Transfer {
        /// The new leader.
        to: u64,
    },
    /// Changes the members.
    Change {
        /// The index of the configuration that the change was planned for.
        epoch: u64,
        /// The new role of each affected node.
        steps: Vec<(Role, u64)>,
    },
    /// Creates a replica of a new group.
    Create {
        /// The initial voters.
        voters: Vec<u64>,
    },
    /// Starts an election.
    Campaign,
    /// A step of a split or merge, which the host executes.
    #[serde(untagged)]
    Reshard(S),
}

/// The role that a membership change gives a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It votes.
    Voter,
    /// It receives the log, and does not vote.
    Learner,
    /// It is no longer a member.
    Removed,
}

impl<S> Command<S> {
    /// Returns the node that executes `step`, and its command.
    pub(crate) fn of(step: Step) -> Option<(NodeId, Self)> {
        let role = |step: &ConfStep| match step {
            ConfStep::AddVoter(node) => (Role::Voter, node.0),
            ConfStep::AddLearner(node) => (Role::Learner, node.0),
            ConfStep::Remove(node) => (Role::Removed, node.0),
        };
        Some(match step {
            Step::Join(node) => (node, Self::Join),
            Step::Drop(node, epoch) => (node, Self::Drop { epoch: epoch.0 }),
            Step::Leave(leader) => (leader, Self::Leave),
            Step::Transfer(leader, to) => (leader, Self::Transfer { to: to.0 }),
            Step::Change(leader, epoch, steps) => {
                (leader, Self::Change { epoch: epoch.0, steps: steps.iter().map(role).collect() })
            }
            Step::Done | Step::Wait(_) | Step::Blocked(_) => return None,
        })
    }

    /// Returns the request. `reshard` translates the step of a split or merge.
    pub(crate) fn op(&self, reshard: impl FnOnce(&S) -> Option<Op>) -> Option<Op> {
        let step = |(role, node): &(Role, u64)| match role {
            Role::Voter => ConfStep::AddVoter(NodeId(*node)),
            Role::Learner => ConfStep::AddLearner(NodeId(*node)),
            Role::Removed => ConfStep::Remove(NodeId(*node)),
        };
        Some(Op::Admin(Box::new(match *self {
            Self::Join => AdminOp::Join,
            Self::Drop { epoch } => AdminOp::Drop { epoch: Index(epoch), gone: false },
            Self::Leave => AdminOp::Change { change: ConfChange::Leave, epoch: None },
            Self::Transfer { to } => AdminOp::Transfer(NodeId(to)),
            Self::Change { epoch, ref steps } => {
                let change = ConfChange::new(Vec::from_iter(steps.iter().map(step)));
                AdminOp::Change { change, epoch: Some(Index(epoch)) }
            }
            Self::Create { ref voters } => {
                AdminOp::Create(voters.iter().copied().map(NodeId).collect())
            }
            Self::Campaign => AdminOp::Campaign,
            Self::Reshard(ref step) => return reshard(step),
        })))
    }
}
