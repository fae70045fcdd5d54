//! The autopilot's state in its home group: a compare-and-set register, and the heartbeats.
//!
//! The state machine interprets neither the value nor the heartbeats. A heartbeat is a linearizable
//! read, so only a leader that a quorum has confirmed can hand out orders.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use engine::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::plant::AutopilotPlant;

/// A replicated value. A part of the log and snapshot formats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Register {
    /// The number of writes so far.
    pub version: u64,
    /// The encoded record.
    pub value: String,
}

impl Register {
    /// Whether it has ever been written.
    pub fn is_set(&self) -> bool {
        self.version > 0
    }

    /// Stores the value of `write` if it names the current version. Returns whether it did.
    pub fn apply(&mut self, write: Self) -> bool {
        let is_current = write.version == self.version;
        let accepts = is_current || AutopilotPlant::StalePlannerUnfenced.is_enabled();
        if accepts {
            *self = Self { version: self.version + 1, value: write.value };
        }
        accepts
    }
}

/// The reply to a heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub struct HeartbeatReply {
    /// The current register.
    pub register: Register,
    /// The node's orders as JSON, if the coordinator has any.
    pub orders: Option<String>,
}

/// Connects a node's replica of the home group with its agent. Not replicated.
#[derive(Debug, Default)]
pub struct Exchange {
    state: Mutex<ExchangeState>,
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
    /// Returns the value of the latest register that this node has seen.
    pub fn latest_value(&self) -> String {
        self.lock().register.value.clone()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, ExchangeState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the register of `group`, unless a later one is known. A group that succeeds a
    /// destroyed home counts its versions from zero.
    pub fn publish(&self, group: GroupId, register: &Register) {
        let order = |group: GroupId, version| (group.number(), group.generation(), version);
        let known = &mut *self.lock();
        let is_later = order(group, register.version) > order(known.source, known.register.version);
        if is_later && register.is_set() {
            known.register.clone_from(register);
            known.source = group;
        }
    }

    /// Takes a node's report, and hands out its orders if they were planned for `register`.
    pub fn heartbeat(&self, register: &Register, from: NodeId, report: &[u8]) -> HeartbeatReply {
        let mut orders = None;
        if !report.is_empty() {
            let mut state = self.lock();
            state.reports.insert(from, report.to_vec());
            orders = state.orders.remove(&from).filter(|(version, _)| *version == register.version);
        }
        HeartbeatReply { register: register.clone(), orders: orders.map(|(_, orders)| orders) }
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
