//! The autopilot: replaces dead replicas, balances nodes, and splits and merges groups.
//!
//! The crate `autopilot` has the protocol. This module adapts it to slots and their handoffs.
//! Nothing here performs I/O, so the simulator runs it too. See
//! `engine/docs/internals/protocols/AUTOPILOT.md`.

mod host;
mod reshard;
#[cfg(test)]
mod tests;

pub(crate) use autopilot::Policy;
use autopilot::agent::Agent;
pub use autopilot::{Reason, Record};
use engine::{GroupId, NodeView, Op, Outcome};

use self::host::Node;
pub(crate) use self::host::{Usage, usage};
use self::reshard::Handoffs;
use crate::state::Server;

/// A node's part of the autopilot. The caller supplies time and submits the requests.
#[derive(Debug, Default)]
pub struct Autopilot {
    agent: Agent<Handoffs>,
}

impl Autopilot {
    /// Creates the state of a starting node. `process` must differ between runs of the node.
    #[must_use]
    pub fn new(process: u64) -> Self {
        Self { agent: Agent::new(process) }
    }

    /// Returns the requests to submit with forwarding, each with a ticket for
    /// [`Autopilot::outcome`]. `now_ms` is a monotonic time.
    pub fn poll(
        &mut self,
        server: &Server,
        view: &NodeView,
        now_ms: u64,
    ) -> Vec<(u64, GroupId, Op)> {
        self.agent.poll(&mut Node::new(server, view), view, now_ms)
    }

    /// Reports the outcome of a request from [`Autopilot::poll`].
    pub fn outcome(&mut self, ticket: u64, outcome: Outcome) {
        self.agent.outcome::<Node<'_>>(ticket, outcome);
    }

    /// Returns how long the caller may wait before the next [`Autopilot::poll`], in milliseconds.
    #[must_use]
    pub fn pause_ms(&self, now_ms: u64) -> u64 {
        self.agent.pause_ms(now_ms)
    }

    /// For the simulator: returns whether `op` is a heartbeat of `node` that carries a report.
    #[cfg(feature = "planted-bugs")]
    #[must_use]
    pub fn is_report(node: engine::NodeId, op: &Op) -> bool {
        let empty = crate::kv::handoff::heartbeat_query(node, &[]);
        matches!(op, Op::Read(query) if query.len() > empty.len() && query.starts_with(&empty))
    }
}

/// Rejects settings under which the autopilot would undo its own changes.
pub(crate) fn check_policy(policy: &Policy) -> Result<(), String> {
    policy.check(["--tolerance", "--merge-bytes", "--split-bytes"])
}
