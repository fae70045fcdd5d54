//! Detects that this node was removed while offline, or never saw its removal commit. Such a node
//! and its clients would wait for a leader forever, so it queries its peers and stops.

use raft_core::{NodeId, Role};

use super::Host;
use crate::node::rpc::Rpc;
use crate::node::state_machine::StateMachine;

/// Consecutive leaderless checks before peers are queried.
const LEADERLESS_CHECKS_MAX: u32 = 5;

impl<M: StateMachine> Host<M> {
    /// Call once per second.
    pub(super) fn check_removal(&mut self) {
        let core = self.replica.core();
        let (own, conf) = (self.config.node, core.conf_index());
        let has_leader = core.leader().is_some() && core.conf().contains(own);
        // A joining node has no configuration until it is added.
        let has_conf = !core.conf().voters.is_empty();
        self.leaderless_checks =
            if has_conf && !has_leader { self.leaderless_checks + 1 } else { 0 };
        if self.leaderless_checks > LEADERLESS_CHECKS_MAX {
            let members = core.conf().voters.iter().chain(self.config.members.keys());
            for member in members.filter(|member| **member != own) {
                // Only the leader replies.
                self.io.transport.send_rpc(*member, &Rpc::CheckMembership { conf });
            }
        }
    }

    /// Handles membership checks and dispatches other RPCs.
    pub(super) fn handle_rpc(&mut self, from: NodeId, rpc: Rpc) {
        let core = self.replica.core();
        let known = core.conf_index();
        match rpc {
            // The leader's configuration is authoritative only once committed.
            Rpc::CheckMembership { conf } => {
                let is_committed = known >= conf && known <= core.commit();
                if core.role() == Role::Leader && is_committed && !core.conf().contains(from) {
                    self.io.transport.send_rpc(from, &Rpc::Removed { conf: known });
                }
            }
            // Ignore stale replies, sent before this node rejoined or by a partitioned leader.
            Rpc::Removed { conf } => self.is_removed |= self.leaderless_checks > 0 && conf >= known,
            Rpc::Greeting { seen } => self.handle_greeting(from, seen),
            Rpc::Incarnation(incarnation) => self.record_incarnation(from, incarnation),
            Rpc::Versions(table) => {
                self.io.transport.merge_versions(&table);
                self.store_versions();
            }
            Rpc::Report { condition, commit } => self.handle_report(from, condition, commit),
            Rpc::Measurements(report) => {
                self.io.transport.monitor().receive((from, 0), &report, self.started.elapsed());
            }
            Rpc::Query { request_id, data } => self.handle_query(from, request_id, &data),
            Rpc::Answer { request_id, data } => self.queries.complete(from, request_id, data),
            rpc => self.replica.handle_rpc(from, rpc, &mut self.io),
        }
    }
}
