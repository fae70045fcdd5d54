//! What a heartbeat carries: a node's report to the coordinator, and its orders in the reply.

use std::collections::BTreeMap;

use engine::{AdminOp, ConfChange, ConfStep, GroupId, Index, NodeId, NodeView, Op};
use serde::{Deserialize, Serialize};

use crate::kv::handoff::Control;
use crate::placement::plan::Step;
use crate::slots::{SlotRange, SlotSet};
use crate::state::Server;

/// The resources of a node, and what its replicas use.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) zone: Option<String>,
    pub(crate) cores: u64,
    /// Zero for no limit.
    pub(crate) memory_limit: u64,
    /// The groups that the node leads, by number.
    pub(crate) groups: BTreeMap<u64, GroupUsage>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct GroupUsage {
    pub(crate) bytes: u64,
    /// Key lookups since the node started.
    pub(crate) lookups: u64,
    pub(crate) slots: SlotSet,
    /// The group is giving slots away.
    pub(crate) is_sending: bool,
    /// The group is giving away, receiving or sweeping slots, or has retired.
    pub(crate) is_busy: bool,
}

impl Usage {
    pub(crate) fn of(server: &Server, view: &NodeView) -> Self {
        let mut groups = BTreeMap::new();
        for (group, gauges) in server.led(view).filter_map(|id| Some((id, server.gauges(id)?))) {
            let (bytes, lookups) = (gauges.bytes.read(), gauges.hits.read() + gauges.misses.read());
            groups.insert(group.number(), GroupUsage { bytes, lookups, ..GroupUsage::default() });
        }
        // Before the slots, so that a job that has ended is never shown with its slots unmoved.
        for state in server.active_handoffs() {
            let Some(usage) = groups.get_mut(&GroupId(state.group).number()) else { continue };
            usage.is_sending = state.outgoing.is_some();
            usage.is_busy =
                usage.is_sending || !state.incoming.is_empty() || state.sweeping || state.retiring;
        }
        for assignment in server.slot_table().assignments().iter() {
            let Some(usage) = groups.get_mut(&assignment.group) else { continue };
            usage.slots = usage.slots.union(&assignment.slots.into());
        }
        Self {
            zone: server.exchange().zone.get().cloned(),
            cores: view.shards().len() as u64,
            memory_limit: server.memory_limit().unwrap_or(0),
            groups,
        }
    }
}

/// Identifies a report: the run of its node, and that node's monotonic time.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) process: u64,
    pub(crate) at_ms: u64,
}

/// The state of one node. Its compact encoding fixes the fields and their order, at every level.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report<R = String> {
    pub(crate) stamp: Stamp,
    /// The replies of all shards to [`AdminOp::Groups`].
    pub(crate) replicas: R,
    pub(crate) usage: Usage,
    /// The ID that the number in [`Orders::probe`] would be created with on this node.
    pub(crate) next_id: Option<u64>,
}

/// The coordinator's orders for one node. A node that gets orders reports more often.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Orders {
    /// The node's latest report when the orders were planned.
    pub(super) basis: Stamp,
    /// Group IDs, each with a step.
    pub(super) commands: Vec<(u64, Command)>,
    /// A group number that a split is about to take.
    pub(super) probe: Option<u64>,
}

/// One step for one group. Each is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Command {
    Join,
    Drop { epoch: u64 },
    Leave,
    Transfer { to: u64 },
    Change { epoch: u64, steps: Vec<(Role, u64)> },
    Create { voters: Vec<u64> },
    Campaign,
    Handoff { to: u64, range: SlotRange, retire: bool },
}

/// The role that a membership change gives a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Role {
    Voter,
    Learner,
    Removed,
}

impl Command {
    /// Returns the node that executes `step`, and its command.
    pub(super) fn of(step: Step) -> Option<(NodeId, Self)> {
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

    /// Returns the request, for a cluster of this command version.
    pub(super) fn op(&self, command_version: u8) -> Op {
        let step = |(role, node): &(Role, u64)| match role {
            Role::Voter => ConfStep::AddVoter(NodeId(*node)),
            Role::Learner => ConfStep::AddLearner(NodeId(*node)),
            Role::Removed => ConfStep::Remove(NodeId(*node)),
        };
        Op::Admin(Box::new(match *self {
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
            Self::Handoff { to, range, retire } => {
                let (to, batch_bytes) = (GroupId(to), Control::BATCH_BYTES);
                let start = Control::Start { to, range, retire, batch_bytes };
                return Op::Write(start.encode_for(command_version));
            }
        }))
    }
}
