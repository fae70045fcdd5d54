//! The autopilot's state in its home group: a compare-and-set register, and the heartbeats.
//!
//! The state machine interprets neither the value nor the heartbeats. A heartbeat is a linearizable
//! read, so only a leader that a quorum has confirmed can hand out orders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use engine::{GroupId, NodeId, NodeView};
use serde::{Deserialize, Serialize};

use crate::plant::AutopilotPlant;
use crate::sync::lock;

/// The group that holds the register, unless it was destroyed.
pub(crate) const FIRST_HOME: GroupId = GroupId(1);
/// The group without slots that `autopilot on` then creates. A new group 1 would claim the initial
/// slots of that number. This one is above every initial group, and splits skip it. It is no higher
/// because a shard's table of replicas is indexed by number.
pub(crate) const SECOND_HOME: GroupId = GroupId(20_000);
/// The command version that introduced the register.
pub(crate) const AUTOPILOT_VERSION: u8 = 4;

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

/// A replicated value. A part of the log and snapshot formats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Register {
    /// The number of writes so far.
    pub(crate) version: u64,
    pub(crate) value: String,
}

impl Register {
    pub(crate) fn is_set(&self) -> bool {
        self.version > 0
    }

    /// Stores the value of `write` if it names the current version. Returns whether it did.
    pub(crate) fn apply(&mut self, write: Self) -> bool {
        let is_current = write.version == self.version;
        let accepts = is_current || AutopilotPlant::StalePlannerUnfenced.is_enabled();
        if accepts {
            *self = Self { version: self.version + 1, value: write.value };
        }
        accepts
    }
}

/// The reply to a heartbeat, as JSON in a bulk string.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HeartbeatReply {
    pub(crate) register: Register,
    pub(crate) orders: Option<String>,
}

/// Connects a node's replica of the home group with its autopilot thread. Not replicated.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    state: Mutex<ExchangeState>,
    /// The node's `zone` setting.
    pub(crate) zone: OnceLock<String>,
    /// Each state machine of the first and of the second home holds a clone.
    presence: [Arc<()>; 2],
}

#[derive(Debug, Default)]
pub(crate) struct ExchangeState {
    /// The latest register that this node has seen.
    pub(crate) register: Register,
    /// The group that it came from.
    pub(crate) source: GroupId,
    /// The latest unread report of each node.
    pub(crate) reports: BTreeMap<NodeId, Vec<u8>>,
    /// The undelivered orders for each node, and the register version that they were planned for.
    pub(crate) orders: BTreeMap<NodeId, (u64, String)>,
}

impl Exchange {
    pub(crate) fn lock(&self) -> MutexGuard<'_, ExchangeState> {
        lock(&self.state)
    }

    /// Notes the register of `group`, unless a later one is known. A group that succeeds a
    /// destroyed home counts its versions from zero.
    pub(crate) fn publish(&self, group: GroupId, register: &Register) {
        let order = |group: GroupId, version| (group.number(), group.generation(), version);
        let known = &mut *self.lock();
        let is_later = order(group, register.version) > order(known.source, known.register.version);
        if is_later && register.is_set() {
            known.register.clone_from(register);
            known.source = group;
        }
    }

    /// Takes a node's report, and hands out its orders if they were planned for `register`.
    pub(crate) fn heartbeat(
        &self,
        register: &Register,
        from: NodeId,
        report: &[u8],
    ) -> HeartbeatReply {
        let mut orders = None;
        if !report.is_empty() {
            let mut state = self.lock();
            state.reports.insert(from, report.to_vec());
            orders = state.orders.remove(&from).filter(|(version, _)| *version == register.version);
        }
        HeartbeatReply { register: register.clone(), orders: orders.map(|(_, orders)| orders) }
    }

    /// Whether this node has a replica of `home`.
    pub(crate) fn has_replica(&self, home: GroupId) -> bool {
        Arc::strong_count(self.presence(home)) > 1
    }

    /// Returns the token of which a state machine of `home` holds a clone while it exists.
    pub(crate) fn presence(&self, home: GroupId) -> &Arc<()> {
        &self.presence[usize::from(home.number() == SECOND_HOME.number())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_for_an_earlier_version_are_not_handed_out() {
        let (exchange, node) = (Exchange::default(), NodeId(2));
        let mut register = Register::default();
        assert!(register.apply(Register { version: 0, value: "on".into() }));
        assert!(!register.apply(Register { version: 0, value: "stale".into() }));
        for (version, delivered) in [(0, false), (1, true)] {
            exchange.lock().orders.insert(node, (version, "join".into()));
            assert_eq!(exchange.heartbeat(&register, node, b"{}").orders.is_some(), delivered);
        }
        assert_eq!(register, Register { version: 1, value: "on".into() });
    }
}
