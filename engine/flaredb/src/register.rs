//! The autopilot's state in group 1: a compare-and-set register, and the exchange of heartbeats.
//!
//! The state machine interprets neither the value nor the heartbeats. A heartbeat is a linearizable
//! read, so only a leader that a quorum has confirmed can hand out orders.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use engine::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::plant::AutopilotPlant;

/// The group that holds the register.
pub(crate) const HOME: GroupId = GroupId(1);
/// The command version that introduced the register.
pub(crate) const AUTOPILOT_VERSION: u8 = 4;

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

/// Connects a node's replica of group 1 with its autopilot thread. Not replicated.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    state: Mutex<ExchangeState>,
    /// The node's `zone` setting.
    pub(crate) zone: OnceLock<String>,
    /// Each state machine of group 1 holds a clone.
    presence: Arc<()>,
}

#[derive(Debug, Default)]
pub(crate) struct ExchangeState {
    /// The latest register that this node has seen.
    pub(crate) register: Register,
    /// The latest unread report of each node.
    pub(crate) reports: BTreeMap<NodeId, Vec<u8>>,
    /// The undelivered orders for each node, and the register version that they were planned for.
    pub(crate) orders: BTreeMap<NodeId, (u64, String)>,
}

impl Exchange {
    /// Ignores poisoning: each update is a single step.
    pub(crate) fn lock(&self) -> MutexGuard<'_, ExchangeState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a register, unless a later one is known.
    pub(crate) fn publish(&self, register: &Register) {
        let known = &mut self.lock().register;
        if register.version > known.version {
            known.clone_from(register);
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

    /// Whether this node has a replica of group 1.
    pub(crate) fn has_replica(&self) -> bool {
        Arc::strong_count(&self.presence) > 1
    }

    /// Returns a token that a state machine of group 1 holds while it exists.
    pub(crate) fn presence(&self) -> Arc<()> {
        Arc::clone(&self.presence)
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
